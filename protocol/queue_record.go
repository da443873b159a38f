package protocol

import "strings"

// The bodies of the control records of queues. Replaying them over a checkpoint gives the state
// that the broker had.

// LeaseRecord is the body of a LEASE record: messages were leased to a consumer.
//
//wire:message label=LEASE record,reuse
type LeaseRecord struct {
	Generation uint32 // of the queue
	Consumer   uint64
	Holder     string  // at most 200 bytes
	Deadline   uint64  `wire:"means=time"`    // ns since 1970
	Grants     []Grant `wire:"max=MaxGrants"` // at most 1,000
}

// MaxGrants is the maximum number of grants in a LEASE record. With the longest holder they take 22,226 bytes, which
// is below MaxControlBody.
const MaxGrants = 1000

// SettledVerb is the outcome that a SETTLE record stores for messages.
type SettledVerb uint8

// The outcomes.
const (
	SettledAcked    SettledVerb = 1
	SettledRetry    SettledVerb = 2 // nacked: ready again at At
	SettledReleased SettledVerb = 3 // released: ready, and the attempt does not count
	SettledExtended SettledVerb = 4 // the lease ends at At
	SettledDying    SettledVerb = 5 // waiting to be dead-lettered; the dead-letter partition ended at At
	SettledDead     SettledVerb = 6 // dead-lettered, or counted as dead if there is no dead-letter topic
	SettledExpired  SettledVerb = 7
	SettledLost     SettledVerb = 8 // the lease expired: ready again at At

	// SettledSnoozed makes messages ready again at At without counting the attempt. Its reason starts with SnoozePrefix.
	// A record stores it as SettledLost. That is unambiguous, because no consumer chooses the reason of a lost lease.
	SettledSnoozed SettledVerb = 9
)

// SnoozePrefix precedes the consumer's reason in an item with SettledSnoozed.
const SnoozePrefix = "snoozed: "

// String names the verb.
func (v SettledVerb) String() string {
	return enumName(v, "settled", []string{"", "acked", "retry", "released", "extended", "dying", "dead", "expired", "lost", "snoozed"})
}

// SettleRecord is the body of a SETTLE record.
//
// AddIfFits fills it up to the maximum record size; further items need another record.
//
// Bounds: MaxControlBody, so MaxSettled items without reasons, 61 with the longest ones.
//
//wire:message label=SETTLE record,reuse
type SettleRecord struct {
	Generation uint32    // of the queue
	Items      []Settled `wire:"max=MaxSettled"`

	size int // of the body in bytes, as AddIfFits knows it; 0 = to be counted
}

// MaxSettled is the maximum number of items in a SETTLE record.
const MaxSettled = (MaxControlBody - minSizeSettleRecord) / minSizeSettled

// Settled is the outcome for one range of messages.
type Settled struct {
	Verb     SettledVerb `wire:"means=settled verb"`
	Lease    uint64      // the lease that ended; 0 = not leased
	Base     uint64      // first offset
	Records  uint32
	Attempts uint16 // deliveries so far
	At       uint64 `wire:"means=time"` // ns since 1970, depending on verb; for dying, an offset
	Reason   string // at most 1,024 bytes
}

// End is the offset after the last one.
func (m *Settled) End() uint64 { return m.Base + uint64(m.Records) }

// AppendTo appends the body to dst.
func (m *SettleRecord) AppendTo(dst []byte) []byte {
	at := len(dst) + minSizeSettleRecord // of the next item, which begins with its verb
	dst = m.appendTo(dst)
	for i := range m.Items {
		it := &m.Items[i]
		if it.Verb == SettledSnoozed && strings.HasPrefix(it.Reason, SnoozePrefix) {
			dst[at] = uint8(SettledLost)
		}
		at += minSizeSettled + len(it.Reason)
	}
	return dst
}

// afterDecode restores the verb of snoozes. They are stored as SettledLost with a marked reason.
func (m *SettleRecord) afterDecode(*cursor) {
	// AddIfFits caches the encoded size, and computes it again if it is 0.
	m.size = 0
	for i := range m.Items {
		if it := &m.Items[i]; it.Verb == SettledLost && strings.HasPrefix(it.Reason, SnoozePrefix) {
			it.Verb = SettledSnoozed
		}
	}
}

// Reset empties the record and keeps its memory.
func (m *SettleRecord) Reset(generation uint32) {
	m.Generation, m.Items, m.size = generation, m.Items[:0], 0
}

// AddIfFits adds an item in constant time, with its reason truncated to MaxReason bytes, and reports whether it fit.
// Any item fits in an empty record. A caller that modifies Items directly must call Reset before using it again.
func (m *SettleRecord) AddIfFits(item Settled) bool {
	if m.size == 0 || len(m.Items) == 0 {
		m.size = m.Size()
	}
	item.Reason = clipTo(item.Reason, MaxReason)
	n := m.size + minSizeSettled + len(item.Reason)
	if n > MaxControlBody {
		return false
	}
	m.Items, m.size = append(m.Items, item), n
	return true
}

// Size is the length of the body in bytes.
func (m *SettleRecord) Size() int {
	n := minSizeSettleRecord
	for i := range m.Items {
		n += minSizeSettled + len(m.Items[i].Reason)
	}
	return n
}

// SubscriptionAction is the change that a SUBSCRIPTION record stores.
type SubscriptionAction uint8

// The actions.
const (
	SubscriptionCreated SubscriptionAction = 1
	SubscriptionRemoved SubscriptionAction = 2
	SubscriptionAltered SubscriptionAction = 3
)

// String names the action.
func (a SubscriptionAction) String() string {
	return enumName(a, "action", []string{SubscriptionCreated: "created", SubscriptionRemoved: "removed", SubscriptionAltered: "altered"})
}

// SubscriptionRecord is the body of a SUBSCRIPTION record, which is written to each partition of the topic.
//
//wire:message label=SUBSCRIPTION record
type SubscriptionRecord struct {
	Action     SubscriptionAction `wire:"means=subscription action"`
	Generation uint32
	At         uint64           `wire:"means=time"` // when it was created, ns since 1970; if later, when it was altered, and its filter applies to the waiting jobs
	Start      uint64           // its first offset in this partition
	Spec       SubscriptionSpec `wire:"name=subscriptionspec"`
}

// CancelRecord is the body of a CANCEL record: a scheduled batch was cancelled or rescheduled.
//
//wire:message label=CANCEL record
type CancelRecord struct {
	Index uint64 // of the SCHEDULE record
	Due   uint64 `wire:"means=time"` // the new due time, ns since 1970; 0 = cancelled
}

// TrimRecord is the body of a TRIM record. The leader of a replicated partition commits one before it removes messages,
// so that they do not return after a failover. A trim with CleanupExact writes one on any broker. Each record includes
// the earlier ones.
//
//wire:message label=TRIM record
type TrimRecord struct {
	Start    uint64 // the first retained offset
	Keep     uint64 // segments that end before this index are removed
	Explicit uint64 // offset of the last TOPIC_TRIM, which also removes from the archive and hides earlier messages from readers of the history; 0 = none
}
