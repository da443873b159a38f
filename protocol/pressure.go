package protocol

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/settings"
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
// unsettled messages of each subscription and the lag of each group that has committed there. Without either, it is
// all retained messages.
//
//	messages u64 | share u64 | full u32 | partition u32 | largest u64 | subscription str | group str
type Backlog struct {
	Messages uint64 // sum over the partitions
	Share    uint64 // the limit of each partition; 0 = none
	Full     uint32 // partitions that refuse publishes

	// The partition with the largest backlog, and whose backlog that is. Both names are empty for retained messages.
	Partition    uint32
	Largest      uint64
	Subscription string
	Group        string
}

// Add adds the backlog of other partitions.
func (m *Backlog) Add(o Backlog) {
	m.Messages, m.Share, m.Full = m.Messages+o.Messages, max(m.Share, o.Share), m.Full+o.Full
	if o.Largest > m.Largest || o.Largest == m.Largest && o.Partition < m.Partition {
		m.Partition, m.Largest, m.Subscription, m.Group = o.Partition, o.Largest, o.Subscription, o.Group
	}
}

// AppendTo appends the message to dst.
func (m *Backlog) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU64(appendU64(dst, m.Messages), m.Share), m.Full)
	dst = appendU64(appendU32(dst, m.Partition), m.Largest)
	return appendString(appendString(dst, m.Subscription), m.Group)
}

// Decode reads the message from src.
func (m *Backlog) Decode(src []byte) error {
	c := cursor{b: src}
	*m = Backlog{Messages: c.u64(), Share: c.u64(), Full: c.u32(), Partition: c.u32(), Largest: c.u64(), Subscription: c.str(), Group: c.str()}
	return c.done("backlog")
}
