package settingrules

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Retains reports whether a queue keeps its unfinished jobs past the topic's retention. Unless its settings name retain,
// every queue does, except those of SQS and of share groups, whose protocols let messages expire. shareMark is the
// queue's label ShareGroup.
func Retains(shareMark string, spec *protocol.SubscriptionSpec) bool {
	if value, named := protocol.TopicSettings(spec.Settings).Get(protocol.SettingRetain); named {
		return value != 0
	}
	return spec.Name != jobwire.SQSSubscription && !CreatedByShareGroup(shareMark, spec)
}

// InForce returns a queue's stored definition as clients must see it. They take a setting that is not listed to have its
// default, so it lists retain if that is off without having been named.
func InForce(shareMark string, spec protocol.SubscriptionSpec) protocol.SubscriptionSpec {
	readsAsOn := spec.Settings.Get(protocol.SettingRetain) != 0
	if readsAsOn && !Retains(shareMark, &spec) {
		spec.Settings = append(slices.Clip(spec.Settings), protocol.Setting{ID: protocol.SettingRetain, Value: 0})
	}
	return spec
}
