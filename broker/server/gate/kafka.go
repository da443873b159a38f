package gate

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// allowedAsOperation reports whether a rule that was made as a Kafka ACL allows r. Kafka's operations are finer than
// the rights alter and admin, so a user may lack the right and still have the operation that this request needs.
func (g *Gate) allowedAsOperation(r *Request, on access.Resource, name string) bool {
	var needed access.Rights
	switch r.Opcode {
	case protocol.OpRuleList, protocol.OpScramList:
		needed = access.ListAccess
	case protocol.OpScramPut:
		needed = access.ACLAlter
	case protocol.OpRuleChange:
		if !changesOnlyACLs(r.Args) {
			return false
		}
		needed = access.ACLAlter
	case protocol.OpTopicRedefine:
		needed = access.KafkaAlterConfigs
	case protocol.OpTopicAlter:
		needed = operationsToAlter(r.Args)
	default:
		return false
	}
	return g.view.Operations(on, name)&needed == needed
}

// changesOnlyACLs reports whether a RULE_CHANGE only adds or removes Kafka's operations.
func changesOnlyACLs(args []byte) bool {
	var m access.RuleChange
	if m.Decode(args) != nil || m.Action == access.Replace || m.Action == access.Delete {
		return false
	}
	return !slices.ContainsFunc(m.Items, func(item access.HostRule) bool { return !access.IsACL(item.Rule.Rights) })
}

// operationsToAlter returns the Kafka operations that a TOPIC_ALTER with these arguments needs. As in Kafka, adding
// partitions needs Alter, and changing any other setting needs AlterConfigs.
func operationsToAlter(args []byte) (needed access.Rights) {
	var settings protocol.TopicSettings
	if settings.Decode(args) != nil || len(settings) == 0 { // PREFLIGHT asks about configs without arguments
		return access.KafkaAlterConfigs
	}
	for _, s := range settings {
		if s.ID == protocol.SettingPartitions {
			needed |= access.ACLAlter
		} else {
			needed |= access.KafkaAlterConfigs
		}
	}
	return needed
}

// hiddenFromMetadata reports whether a gateway asks for the metadata of a topic on which an ACL denies Describe.
// Otherwise read or write is enough.
func (g *Gate) hiddenFromMetadata(r *Request) bool {
	return r.Opcode == protocol.OpTopicReplicas && g.view.HiddenByACL(string(r.Key))
}
