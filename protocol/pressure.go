package protocol

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol/settings"
)

// pausedID marks a paused subscription among its settings. It is state, not a setting: only SUBSCRIPTION_PAUSE and
// SUBSCRIPTION_RESUME change it, and the broker ignores it in requests.
const pausedID = settings.Paused

// Paused reports whether the settings, as the broker returned them, are those of a paused subscription.
func (m SubscriptionSettings) Paused() bool {
	_, paused := TopicSettings(m).Get(pausedID)
	return paused
}

// WithPaused returns a copy for which Paused reports paused. Sending it to a broker neither pauses nor resumes.
func (m SubscriptionSettings) WithPaused(paused bool) SubscriptionSettings {
	m = slices.DeleteFunc(slices.Clone(m), func(s Setting) bool { return s.ID == pausedID })
	if paused {
		m = append(m, Setting{ID: pausedID, Value: 1})
	}
	return m
}

// Backlog describes the backlog of a topic, which max_backlog limits. The backlog of a partition is the largest of the
// unsettled messages of each queue and the lag of each group that has committed there. Without either, it is all
// retained messages.
//
//wire:message label=backlog
type Backlog struct {
	Messages uint64 // sum over the partitions
	Share    uint64 // the limit of each partition; 0 = none
	Full     uint32 // partitions that refuse publishes

	Partition    uint32 // with the largest backlog
	Largest      uint64 // its backlog
	Subscription string // whose backlog that is, or empty
	Group        string // likewise; without either, the retained messages count
}

// Add adds the backlog of other partitions.
func (m *Backlog) Add(o Backlog) {
	m.Messages, m.Share, m.Full = m.Messages+o.Messages, max(m.Share, o.Share), m.Full+o.Full
	if o.Largest > m.Largest || o.Largest == m.Largest && o.Partition < m.Partition {
		m.Partition, m.Largest, m.Subscription, m.Group = o.Partition, o.Largest, o.Subscription, o.Group
	}
}
