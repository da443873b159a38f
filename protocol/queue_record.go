package protocol

import "strings"

// The bodies of the control records of queues. Replaying them over a checkpoint gives the state
// that the broker had.

// LeaseRecord is the body of a LEASE record: messages were leased to a consumer.
//
//	generation u32 | consumer u64 | holder str | deadline u64 | count u32 | count × ( grant )
type LeaseRecord struct {
	Generation uint32 // of the subscription
	Consumer   uint64
	Holder     string // at most MaxHolder bytes
	Deadline   uint64 // ns since 1970
	Grants     []Grant
}

// MaxGrants is the maximum number of grants in a LEASE record. With the longest holder they take 22,226 bytes, which
// is below MaxControlBody.
const MaxGrants = 1000

// AppendTo appends the body to dst.
func (m *LeaseRecord) AppendTo(dst []byte) []byte {
	dst = appendString(appendU64(appendU32(dst, m.Generation), m.Consumer), m.Holder)
	dst = appendU32(appendU64(dst, m.Deadline), uint32(len(m.Grants)))
	for i := range m.Grants {
		dst = m.Grants[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the body from src into m and reuses its memory.
func (m *LeaseRecord) Decode(src []byte) error {
	c := cursor{b: src}
	m.Generation, m.Consumer, m.Holder, m.Deadline, m.Grants = c.u32(), c.u64(), c.str(), c.u64(), m.Grants[:0]
	for range Room(&m.Grants, c.count(MaxGrants, GrantSize)) {
		m.Grants = append(m.Grants, c.grant())
	}
	return c.done("LEASE record")
}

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
	// A record stores it as SettledLost, so that version 0.3.0 replays it to the same state; that version would take an
	// unknown verb for the end of the job. No consumer chooses the reason of a lost lease.
	SettledSnoozed SettledVerb = 9
)

// SnoozePrefix precedes the consumer's reason in an item with SettledSnoozed.
const SnoozePrefix = "snoozed: "

// String names the verb.
func (v SettledVerb) String() string {
	return enumName(v, "settled", []string{"", "acked", "retry", "released", "extended", "dying", "dead", "expired", "lost", "snoozed"})
}

// SettleRecord is the body of a SETTLE record. AddIfFits fills it up to the maximum record size; further items need
// another record.
//
// Bounds: MaxControlBody, so MaxSettled items without reasons, 61 with the longest ones.
//
//	generation u32 | count u32 | count × ( verb u8 | lease u64 | base u64 | records u32 | attempts u16 | at u64 | reason str )
type SettleRecord struct {
	Generation uint32
	Items      []Settled

	size int // of the body in bytes, as AddIfFits knows it; 0 = to be counted
}

// MaxSettled is the maximum number of items in a SETTLE record.
const MaxSettled = (MaxControlBody - 8) / settledMin

// Settled is the outcome for one range of messages.
type Settled struct {
	Verb     SettledVerb
	Lease    uint64 // the lease that ended; 0 = not leased
	Base     uint64
	Records  uint32
	Attempts uint16 // deliveries so far
	At       uint64 // ns since 1970; SettledDying: an offset
	Reason   string // at most MaxReason bytes
}

// End is the offset after the last one.
func (m *Settled) End() uint64 { return m.Base + uint64(m.Records) }

// AppendTo appends the body to dst.
func (m *SettleRecord) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU32(dst, m.Generation), uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		verb := it.Verb
		if verb == SettledSnoozed && strings.HasPrefix(it.Reason, SnoozePrefix) {
			verb = SettledLost
		}
		dst = appendU64(appendU64(append(dst, uint8(verb)), it.Lease), it.Base)
		dst = appendU64(appendU16(appendU32(dst, it.Records), it.Attempts), it.At)
		dst = appendString(dst, it.Reason)
	}
	return dst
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
	n := m.size + settledMin + len(item.Reason)
	if n > MaxControlBody {
		return false
	}
	m.Items, m.size = append(m.Items, item), n
	return true
}

// settledMin is the length in bytes of a Settled without reason.
const settledMin = 33

// Size is the length of the body in bytes.
func (m *SettleRecord) Size() int {
	n := 8
	for i := range m.Items {
		n += settledMin + len(m.Items[i].Reason)
	}
	return n
}

// Decode reads the body from src into m and reuses its memory.
func (m *SettleRecord) Decode(src []byte) error {
	c := cursor{b: src}
	m.Generation, m.Items, m.size = c.u32(), m.Items[:0], 0
	for range Room(&m.Items, c.count(MaxSettled, settledMin)) {
		it := Settled{Verb: SettledVerb(c.u8()), Lease: c.u64(), Base: c.u64(), Records: c.u32(),
			Attempts: c.u16(), At: c.u64(), Reason: c.str()}
		if it.Verb == SettledLost && strings.HasPrefix(it.Reason, SnoozePrefix) {
			it.Verb = SettledSnoozed
		}
		m.Items = append(m.Items, it)
	}
	return c.done("SETTLE record")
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
//	action u8 | generation u32 | at u64 | start u64 | subscriptionspec
type SubscriptionRecord struct {
	Action     SubscriptionAction
	Generation uint32
	At         uint64 // ns since 1970: when it was created
	Start      uint64 // its first offset in this partition
	Spec       SubscriptionSpec
}

// AppendTo appends the body to dst.
func (m *SubscriptionRecord) AppendTo(dst []byte) []byte {
	dst = append(dst, uint8(m.Action))
	dst = appendU32(dst, m.Generation)
	dst = appendU64(dst, m.At)
	dst = appendU64(dst, m.Start)
	return m.Spec.appendTo(dst)
}

// Decode reads the body from src.
func (m *SubscriptionRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = SubscriptionRecord{Action: SubscriptionAction(c.u8()), Generation: c.u32(), At: c.u64(), Start: c.u64()}
	m.Spec.decode(&c)
	return c.done("SUBSCRIPTION record")
}

// CancelRecord is the body of a CANCEL record: a scheduled batch was cancelled or rescheduled.
//
//	index u64 | due u64
type CancelRecord struct {
	Index uint64 // of the SCHEDULE record
	Due   uint64 // ns since 1970; 0 = cancelled
}

// AppendTo appends the body to dst.
func (m *CancelRecord) AppendTo(dst []byte) []byte { return appendU64(appendU64(dst, m.Index), m.Due) }

// Decode reads the body from src.
func (m *CancelRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = CancelRecord{Index: c.u64(), Due: c.u64()}
	return c.done("CANCEL record")
}

// TrimRecord is the body of a TRIM record. The leader of a replicated partition commits one before it removes
// messages, so that they do not return after a failover. A trim with CleanupExact writes one on any broker.
// Each record includes the earlier ones.
//
//	start u64 | keep u64 | explicit u64
type TrimRecord struct {
	Start    uint64 // the first retained offset
	Keep     uint64 // segments that end before this index are removed
	Explicit uint64 // offset of the last TOPIC_TRIM, which also removes from the archive; 0 = none
}

// AppendTo appends the body to dst.
func (m *TrimRecord) AppendTo(dst []byte) []byte {
	return appendU64(appendU64(appendU64(dst, m.Start), m.Keep), m.Explicit)
}

// Decode reads the body from src.
func (m *TrimRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TrimRecord{Start: c.u64(), Keep: c.u64(), Explicit: c.u64()}
	return c.done("TRIM record")
}
