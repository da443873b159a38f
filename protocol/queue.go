package protocol

import "fmt"

// Bits of QueueSubscribe.Flags.
const (
	QueueNoCreate uint16 = 1 << iota // a missing subscription is an error

	// QueueAscending leases the ready messages from the offset in Spec.From on, in offset order regardless of lane, and
	// each at most once. Messages that become ready later may be skipped. It requires QueueNoCreate. An ordered
	// subscription ignores it.
	QueueAscending uint16 = 1 << 2

	// QueueDetached makes the leases independent of the connection: they last until their deadline after the
	// subscription ends, and any connection that subscribes with the same consumer number can settle them.
	// Each message has a lease of its own.
	// When there is credit but nothing to lease, QUEUE_SUBSCRIBE gets an empty DELIVER with DeliverEnd.
	QueueDetached uint16 = 1 << 3

	// QueueLateAcks accepts the ack of one message whose lease has ended, if the message is ready, retrying or settled.
	// Such an ack names only an offset. The consumer must therefore check that the message came from the same log: it
	// compares the generation and the epoch of the reply, and the low 32 bits of the topic's id, which are the
	// response's item count.
	QueueLateAcks uint16 = 1 << 5

	// QueueWillExtend announces that the consumer sets the length of each lease with an extension. Its leases start with
	// at least 5 seconds, so that a short visibility cannot use up an attempt before that.
	QueueWillExtend uint16 = 1 << 6

	// QueueBatches announces that all messages of a pool consumer can fail together, and those of other consumers with
	// its name too. Every retry on its last attempt then needs CreditSuspect, and waits while they hold another message
	// that is near its limit.
	QueueBatches uint16 = 1 << 7
)

// AnyLease is the lease of a SettleItem with which a consumer with QueueLateAcks acks, nacks or extends one message,
// whichever consumer holds it. In an ordered subscription, other consumers keep their messages. Extending a ready message
// leases it without counting an attempt. The answer is LEASE_LOST if nothing changed.
const AnyLease uint64 = 1<<64 - 1

// QueueSubscribe makes the connection a consumer of a queue in the handle's partition. The broker sends DELIVER runs
// with lease tables while there is credit, counted in messages. A missing queue is created unless a flag
// (QueueNoCreate) forbids it.
//
//wire:message label=QUEUE_SUBSCRIBE
type QueueSubscribe struct {
	Subscription uint32           // chosen by the client; unique on the connection, also among those of SUBSCRIBE
	Flags        uint16           `wire:"means=queue flags"`
	Consumer     uint64           // chosen at random by the consumer and kept across connections; not 0
	Holder       string           // the consumer's display name; at most 200 bytes, no control characters
	Credit       uint32           // messages that the broker may deliver before the first CREDIT
	Spec         SubscriptionSpec `wire:"name=subscriptionspec"` // the definition to create it with; for an existing queue, the name selects it
}

// MaxHolder is the maximum length of a consumer's name in bytes.
const MaxHolder = 200

// Check refuses an invalid request.
//
// Errors: BadRequest, TooLarge, Unsupported, and those of SubscriptionSpec.Check.
func (m *QueueSubscribe) Check() error {
	if m.Consumer == 0 {
		return &Error{Code: BadRequest, Detail: "the consumer number must not be 0"}
	}
	if len(m.Holder) > MaxHolder {
		return &Error{Code: TooLarge, Detail: "consumer name", Actual: uint64(len(m.Holder)), Limit: MaxHolder, Setting: "holder"}
	}
	for i := range len(m.Holder) {
		if m.Holder[i] < 0x20 || m.Holder[i] == 0x7F {
			return &Error{Code: BadRequest, Detail: fmt.Sprintf("consumer name %q has a control character at %d", m.Holder, i), Setting: "holder"}
		}
	}
	if unknown := m.Flags &^ (QueueNoCreate | QueueAscending | QueueDetached | QueueLateAcks | QueueWillExtend | QueueBatches); unknown != 0 {
		return &Error{Code: Unsupported, Detail: fmt.Sprintf("undefined flags 0x%04x of QUEUE_SUBSCRIBE's arguments", unknown)}
	}
	if m.Flags&QueueAscending != 0 && (m.Flags&QueueNoCreate == 0 || m.Spec.From.Kind != PositionOffset) {
		return &Error{Code: BadRequest, Detail: "the flag ascending of QUEUE_SUBSCRIBE needs the flag noCreate and an offset as position"}
	}
	return m.Spec.Check()
}

// QueueSubscribeReply describes the subscription that the consumer joined.
//
//wire:message label=QUEUE_SUBSCRIBE reply
type QueueSubscribeReply struct {
	Generation       uint32 // of the queue
	VisibilityMillis uint32 // of a lease, from its delivery
	Created          bool   // the queue was created by this request
	Resumed          uint32 // messages that the consumer still holds from an earlier connection
	End              uint64 // visible end of the partition
	Epoch            uint32
}

// GrantSize is the length in bytes of an entry of a lease table.
const GrantSize = 22

// Grant is one lease: a range of messages delivered together to one consumer. The payload of a queue's DELIVER run is a
// lease table of concatenated grants, without count or padding. The frames after it hold at least the listed messages,
// and the receiver must skip any others.
//
// Bounds: a table fits in a frame of MaxControlFrame, so it has at most 2,977 entries. The broker writes at most
// MaxGrants.
//
//wire:part
type Grant struct {
	Lease   uint64 // its id, for SETTLE
	Base    uint64 // first offset
	Records uint32 // number of offsets; not 0
	Attempt uint16 // 1 = first delivery
}

// End is the offset after the last one. Check refuses a grant for which it would overflow.
func (g *Grant) End() uint64 { return g.Base + uint64(g.Records) }

// AppendTo appends the entry to dst.
func (g *Grant) AppendTo(dst []byte) []byte { return g.appendTo(dst) }

// DecodeGrants appends the entries of a lease table to dst.
//
// Errors: BadRequest if the table has a partial entry, or an entry that is empty or overflows. dst is then returned
// unchanged.
func DecodeGrants(dst []Grant, table []byte) ([]Grant, error) {
	given := len(dst)
	c := cursor{b: table}
	for c.pos < len(table) && !c.bad {
		var g Grant
		g.decode(&c)
		if !c.bad && (g.Records == 0 || g.End() < g.Base) {
			return dst[:given], &Error{Code: BadRequest, Detail: fmt.Sprintf("lease table: %d messages from offset %d", g.Records, g.Base)}
		}
		dst = append(dst, g)
	}
	if err := c.done("lease table"); err != nil {
		return dst[:given], err
	}
	return dst, nil
}

// SettleVerb is the outcome that a consumer reports for leased messages.
type SettleVerb uint8

// The verbs.
const (
	SettleAck     SettleVerb = 1 // done
	SettleNack    SettleVerb = 2 // failed: retry after Millis, or after the subscription's backoff with BackoffMillis
	SettleRelease SettleVerb = 3 // returned unprocessed: the attempt does not count
	SettleExtend  SettleVerb = 4 // extend the whole lease to Millis from now; 0 = the subscription's visibility
	SettleDead    SettleVerb = 5 // failed permanently: move to the dead-letter topic
	SettleSnooze  SettleVerb = 6 // ready again after Millis, and the attempt does not count
)

// String names the verb.
func (v SettleVerb) String() string {
	return enumName(v, "verb", []string{SettleAck: "ack", SettleNack: "nack", SettleRelease: "release", SettleExtend: "extend", SettleDead: "dead", SettleSnooze: "snooze"})
}

// BackoffMillis as a nack's delay selects the subscription's backoff for the number of attempts.
const BackoffMillis = 0xFFFFFFFF

const (
	// MaxReason is the maximum length of a settlement's reason in bytes.
	MaxReason = 1024
	// MaxSettleItems is the maximum number of items in one SETTLE.
	MaxSettleItems = 1000
	// MaxSettleDetails is the number of refusals in a SettleReply that have a text. With 8 bytes per item and 1 KiB per
	// text, a reply that refuses everything fits in a frame.
	MaxSettleDetails = 50
)

// Settle settles messages that the consumer has leased. Each item applies to all of its messages or none.
//
//wire:message label=SETTLE,reuse
type Settle struct {
	Subscription uint32       // of QUEUE_SUBSCRIBE
	Items        []SettleItem `wire:"max=MaxSettleItems"` // at most 1,000
}

// SettleItem is a range of messages of one lease.
type SettleItem struct {
	Verb    SettleVerb `wire:"means=settle verb"`
	Lease   uint64     // from the lease table
	Base    uint64     // first offset
	Records uint32     // number of messages; 0, only with extend, means the rest of the lease
	Millis  uint32     `wire:"means=pause"` // for nack and extend; a nack with 2^32 − 1 uses the queue's backoff
	Reason  string     // for nack and dead: the error; for an ack, see ResultReason; at most 1,024 bytes
}

// Check refuses an invalid item. The broker calls it before it looks up the lease, because an overlong reason would
// not fit in a record, and an overflowing range would name other messages.
//
// Errors: BadRequest, TooLarge.
func (it *SettleItem) Check() error {
	switch {
	case it.Verb < SettleAck || it.Verb > SettleSnooze:
		return &Error{Code: BadRequest, Detail: "unknown verb " + itoa(uint64(it.Verb)) + " of SETTLE"}
	case len(it.Reason) > MaxReason:
		return &Error{Code: TooLarge, Detail: "reason", Actual: uint64(len(it.Reason)), Limit: MaxReason, Setting: "reason"}
	case it.Records == 0 && it.Verb != SettleExtend:
		return &Error{Code: BadRequest, Detail: it.Verb.String() + " of no messages"}
	case it.Base+uint64(it.Records) < it.Base:
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("%s of %d messages from offset %d", it.Verb, it.Records, it.Base)}
	}
	return nil
}

// SettleReply lists the items that were refused; all others took effect.
//
//wire:message label=SETTLE reply,reuse
type SettleReply struct {
	Refused []SettleRefusal `wire:"name=items,max=MaxSettleItems"`
}

// SettleRefusal gives the reason why one item of a SETTLE did not take effect.
type SettleRefusal struct {
	Item   uint32 // its index in the request, from 0
	Status Code   `wire:"means=code"`
	Detail string // for the first 50 items; empty for the rest
}

// Err returns the refusal as an error with its code and text.
func (r *SettleRefusal) Err() *Error {
	return &Error{Code: r.Status, Detail: r.Detail, whole: true}
}

// Refuse adds a refusal. The first MaxSettleDetails have the detail, truncated to 1,024 bytes at a character
// boundary. Later ones have only the status, so that MaxSettleItems refusals fit in a frame.
func (m *SettleReply) Refuse(item uint32, status Code, detail string) {
	if len(m.Refused) >= MaxSettleDetails {
		detail = ""
	}
	m.Refused = append(m.Refused, SettleRefusal{item, status, clip(detail)})
}

// MessageState is the state of a message in a subscription.
type MessageState uint8

// The states. StateAny as a filter matches every unsettled message.
const (
	StateAny      MessageState = 0
	StateReady    MessageState = 1
	StateLeased   MessageState = 2
	StateRetrying MessageState = 3
	StateAcked    MessageState = 4
	StateDead     MessageState = 5
	StateExpired  MessageState = 6
	StateSettled  MessageState = 7 // acked, dead or expired; the trace says which

	// Only the status of a job has these.
	StateDelayed   MessageState = 8  // not due yet
	StateCancelled MessageState = 9  // before it was due, or by MESSAGE_CANCEL
	StateWaiting   MessageState = 10 // the job was acked, and its flow waits for the parts of a batch
)

// String names the state.
func (s MessageState) String() string {
	return enumName(s, "state", []string{"any", "ready", "leased", "retrying", "acked", "dead", "expired", "settled", "delayed", "cancelled", "waiting"})
}

// Peek lists a queue's unsettled messages in a partition without changing them.
//
//wire:message label=PEEK
type Peek struct {
	Partition uint32
	Name      string       // of the queue
	State     MessageState `wire:"means=message state"` // only messages in this state
	From      uint64       // first offset to list
	Limit     uint32       // maximum items; 0 = a full page
}

// MaxPeekItems is the maximum number of messages in a PeekReply. With the longest holders they take 45,812 bytes.
const MaxPeekItems = 200

// PeekReply is one page.
//
//wire:message label=PEEK reply
type PeekReply struct {
	Next  uint64     `wire:"means=page"` // the value of from for the next page; 2^64 − 1 (NoStop) = none
	Items []PeekItem `wire:"max=MaxPeekItems"`
}

// PeekItem is one message.
type PeekItem struct {
	Offset   uint64
	State    MessageState `wire:"means=message state"`
	Attempts uint16       // deliveries so far
	At       uint64       `wire:"means=time"` // leased: deadline, ns since 1970; retrying: next attempt
	Lease    uint64       // leased: the lease id
	Holder   string       // leased: the consumer
}
