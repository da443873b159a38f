package sharegroup

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// Authorize checks the right on the group for any verb of GROUP_CALL or GROUP_INSPECT. The gate cannot see the verb, so
// it also admits users whose ACLs allow only some verbs.
func Authorize(ctx context.Context, op protocol.Opcode, name string, q *kafkawire.GroupCall) error {
	c, right := callerOf(ctx, q), op.Spec().Right
	var allowed bool
	switch q.Verb {
	// Anyone may ask for a list, because the reply has only the groups that the caller may see.
	case kafkawire.List, kafkawire.ShareList:
		allowed = true
	case kafkawire.Describe:
		allowed = q.Brief && c.mayList(name)
	case kafkawire.ShareDescribe:
		allowed = q.Sharing != nil && q.Sharing.Settings && c.mayInstead(right, name, access.KafkaDescribeConfigs)
	case kafkawire.ShareConfigure:
		allowed = c.mayInstead(right, name, access.KafkaAlterConfigs)
	}
	if allowed {
		return nil
	}
	return c.require(right, access.ResourceGroup, name)
}

// TopicCheck returns the function that checks the user's right on each topic of a group request. Usually byOpcode, the
// check for the request's opcode, decides. Two verbs need less: reading offsets needs only the right describe, and
// joining only that the topic may be assigned to the user.
func TopicCheck(ctx context.Context, q *kafkawire.GroupCall, byOpcode func(topic string) error) func(topic string) error {
	c := callerOf(ctx, q)
	if c.gate == nil {
		return byOpcode
	}
	return func(topic string) error {
		switch {
		case q.Verb == kafkawire.Offsets && c.may(protocol.RightDescribe, access.ResourceTopic, topic):
			return nil
		case q.Verb == kafkawire.Join && c.gate.View().MayBeAssigned(topic):
			return nil
		}
		return byOpcode(topic)
	}
}

// MayList reports whether the reply to a request may list a group.
func MayList(ctx context.Context, q *kafkawire.GroupCall, name string) bool {
	return callerOf(ctx, q).mayList(name)
}

func (c caller) mayList(name string) bool { return c.gate == nil || c.gate.View().MayListGroup(name) }

// mayInstead reports whether the user has Kafka's ACL operation on the group name, and that takes the place of the
// right which the request would otherwise need.
func (c caller) mayInstead(right protocol.Right, name string, operation access.Rights) bool {
	return c.gate == nil || c.gate.View().AllowsInstead(access.ResourceGroup, name, right, operation)
}
