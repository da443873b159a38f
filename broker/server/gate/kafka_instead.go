package gate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// allowedInstead reports whether a rule that was made as a Kafka ACL allows r, although the user lacks the right. For
// these requests Kafka asks for a different operation than the one that corresponds to the right, and a user whose ACLs
// work with Kafka must be served here too.
func (g *Gate) allowedInstead(r *Request, right protocol.Right, on access.Resource, name string) bool {
	has := func(operation access.Rights) bool { return g.view.AllowsInstead(on, name, right, operation) }
	switch r.Opcode {
	// The reply to such a request also has the topic's settings, so DescribeConfigs is enough to make it.
	case protocol.OpTopicDescribe:
		return r.Flags&protocol.DescribeIdentity != 0 && has(access.KafkaDescribeConfigs)
	case protocol.OpTopicLabels:
		return has(access.KafkaDescribeConfigs)
	case protocol.OpGroupJoin:
		return on == access.ResourceTopic && right == protocol.RightRead && g.view.MayBeAssigned(name)
	case protocol.OpSubscriptionCreate:
		return on == access.ResourceGroup && has(access.ACLRead) && g.createsShareQueue(r)
	// For these two opcodes, sharegroup.Authorize then checks the verb of the call.
	case protocol.OpGroupCall:
		return has(access.KafkaAlterConfigs)
	case protocol.OpGroupInspect:
		return has(access.KafkaDescribeConfigs) || g.view.MayListGroup(name)
	}
	return false
}

// createsShareQueue reports whether a SUBSCRIPTION_CREATE does no more than a share consumer's first heartbeat: it changes
// no queue, creates no topic, and has only the settings of a share group.
func (g *Gate) createsShareQueue(r *Request) bool {
	var spec protocol.SubscriptionSpec
	if r.Flags != 0 || spec.Decode(r.Args) != nil {
		return false
	}
	for _, s := range spec.Settings {
		switch s.ID {
		case protocol.SettingMaxAttempts, protocol.SettingMaxInFlight, protocol.SettingVisibility:
		case protocol.SettingBackoffMin, protocol.SettingBackoffMax:
			if s.Value != 0 {
				return false
			}
		default:
			return false
		}
	}
	plain := spec.Kind == 0 && spec.Match == "" && spec.DeadLetter == protocol.NoDeadLetter
	return plain && g.site.Exists(string(r.Key))
}
