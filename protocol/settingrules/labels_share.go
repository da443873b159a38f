package settingrules

import "github.com/millrace-mq/millrace/protocol"

// ShareGroup is the label of a queue that a Kafka share group has used. Other queues are not shown to Kafka's tools.
const ShareGroup = "kafka.share"

// ShareAdopted is the label of a share group's queue whose dead letters have been set up. Later changes of its
// dead-letter topic are an operator's, and stay.
const ShareAdopted = "kafka.share.adopted"

// The values of the label ShareGroup. Release 0.5.0 stored only shareUsed.
const (
	shareUsed    = "true"
	ShareCreated = "created" // it stays a share group's own queue when it gets dead letters or a backoff
)

// ShareMark returns the value of the label ShareGroup for a queue that a share group uses for the first time. It
// records whether the queue looks as if the gateway had created it for the group, because later changes of its settings
// would hide that.
func ShareMark(spec *protocol.SubscriptionSpec) string {
	if hasShareDefaults(spec) {
		return ShareCreated
	}
	return shareUsed
}

// CreatedByShareGroup reports whether a queue was created for a share group, as opposed to a native queue that a group
// has joined. mark is the queue's label ShareGroup. Release 0.5.0 stored shareUsed for both, so with that mark the
// queue's settings decide.
func CreatedByShareGroup(mark string, spec *protocol.SubscriptionSpec) bool {
	return mark == ShareCreated || mark == shareUsed && hasShareDefaults(spec)
}

// hasShareDefaults reports whether a queue has no dead letters and no backoff. A gateway creates queues with the same
// request as any client, so only these settings show that it has done so.
func hasShareDefaults(spec *protocol.SubscriptionSpec) bool {
	return spec.DeadLetter == protocol.NoDeadLetter && spec.Settings.Get(protocol.SettingBackoffMax) == 0
}
