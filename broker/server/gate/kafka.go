package gate

import (
	"github.com/millrace-mq/millrace/internal/message/kafkaacl"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// allowedAsOperation reports whether Kafka's ACLs allow a request that needs only a part of the right alter or admin.
func (g *Gate) allowedAsOperation(r *Request, on access.Resource, name string) bool {
	var needed access.Rights
	switch r.Opcode {
	case protocol.OpACLList, protocol.OpScramList:
		needed = kafkaacl.ListAccess
	case protocol.OpACLEdit, protocol.OpScramPut:
		needed = kafkaacl.Alter
	case protocol.OpTopicRedefine:
		needed = access.KafkaAlterConfigs
	case protocol.OpTopicAlter:
		needed = operationsToAlter(r.Args)
	default:
		return false
	}
	return g.view.Operations(on, name)&needed == needed
}

// operationsToAlter returns the operations that a TOPIC_ALTER needs.
func operationsToAlter(args []byte) (needed access.Rights) {
	var settings protocol.TopicSettings
	if settings.Decode(args) != nil || len(settings) == 0 { // PREFLIGHT asks about configs without arguments
		return access.KafkaAlterConfigs
	}
	for _, s := range settings {
		if s.ID == protocol.SettingPartitions {
			needed |= kafkaacl.Alter
		} else {
			needed |= access.KafkaAlterConfigs
		}
	}
	return needed
}

// hiddenFromMetadata reports whether a gateway asks for the metadata of a topic on which a user with Kafka's ACLs is
// denied Describe. For other users, read or write is enough.
func (g *Gate) hiddenFromMetadata(r *Request) bool {
	topic := string(r.Key)
	return r.Opcode == protocol.OpTopicReplicas &&
		kafkaacl.Marked(g.view.Operations(access.ResourceTopic, topic)) &&
		g.view.Denies(topic, protocol.RightDescribe)
}
