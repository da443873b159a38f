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
	// that is near its limit. Release 0.5.0 answers UNSUPPORTED.
	QueueBatches uint16 = 1 << 7
)

// AnyLease is the lease of a SettleItem with which a consumer with QueueLateAcks acks, nacks or extends one message,
// whichever consumer holds it. In an ordered subscription, other consumers keep their messages. Extending a ready message
// leases it without counting an attempt. The answer is LEASE_LOST if nothing changed. Until every node runs 0.4.0, it
// counts as a lease that has ended.
const AnyLease uint64 = 1<<64 - 1

// QueueSubscribe makes the connection a consumer of a subscription in the handle's partition. The broker sends
// DELIVER runs with lease tables while there is credit, counted in messages. A missing subscription is created
// unless QueueNoCreate is set.
//
//	subscription u32 | flags u16 | consumer u64 | holder str | credit u32 | subscriptionspec
type QueueSubscribe struct {
	Subscription uint32 // chosen by the client, unique on the connection
	Flags        uint16
	Consumer     uint64 // chosen at random by the consumer and kept across connections; not 0
	Holder       string // the consumer's display name; at most MaxHolder bytes
	Credit       uint32 // messages
	Spec         SubscriptionSpec
}

// MaxHolder is the maximum length of a consumer's name in bytes.
const MaxHolder = 200

// AppendTo appends the message to dst.
func (m *QueueSubscribe) AppendTo(dst []byte) []byte {
	dst = appendU64(appendU16(appendU32(dst, m.Subscription), m.Flags), m.Consumer)
	return m.Spec.appendTo(appendU32(appendString(dst, m.Holder), m.Credit))
}

// Decode reads the message from src.
func (m *QueueSubscribe) Decode(src []byte) error {
	c := cursor{b: src}
	m.decode(&c)
	return c.done("QUEUE_SUBSCRIBE")
}

func (m *QueueSubscribe) decode(c *cursor) {
	*m = QueueSubscribe{Subscription: c.u32(), Flags: c.u16(), Consumer: c.u64(), Holder: c.str(), Credit: c.u32()}
	m.Spec.decode(c)
}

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
//	generation u32 | visibilityMillis u32 | created u8 | resumed u32 | end u64 | epoch u32
type QueueSubscribeReply struct {
	Generation       uint32
	VisibilityMillis uint32 // of a lease, from its delivery
	Created          bool   // the subscription was created by this request
	Resumed          uint32 // messages that the consumer still holds from an earlier connection
	End              uint64 // visible end of the partition
	Epoch            uint32
}

// AppendTo appends the message to dst.
func (m *QueueSubscribeReply) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU32(dst, m.Generation), m.VisibilityMillis)
	dst = appendU32(append(dst, b2u(m.Created)), m.Resumed)
	return appendU32(appendU64(dst, m.End), m.Epoch)
}

// Decode reads the message from src.
func (m *QueueSubscribeReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = QueueSubscribeReply{Generation: c.u32(), VisibilityMillis: c.u32(), Created: c.u8() != 0, Resumed: c.u32(), End: c.u64(), Epoch: c.u32()}
	return c.done("QUEUE_SUBSCRIBE reply")
}

// GrantSize is the length in bytes of an entry of a lease table.
const GrantSize = 22

// Grant is one lease: a range of messages delivered together to one consumer. The payload of a queue's DELIVER run
// is a table of concatenated grants. The frames after it hold at least the listed messages, and the receiver must
// skip any others.
//
// Bounds: a table fits in a frame of MaxControlFrame, so it has at most 2,977 entries. The broker writes at most
// MaxGrants.
//
//	lease u64 | base u64 | records u32 | attempt u16
type Grant struct {
	Lease   uint64
	Base    uint64 // first offset
	Records uint32
	Attempt uint16 // 1 = first delivery
}

// End is the offset after the last one. Check refuses a grant for which it would overflow.
func (g *Grant) End() uint64 { return g.Base + uint64(g.Records) }

// AppendTo appends the entry to dst.
func (g *Grant) AppendTo(dst []byte) []byte {
	dst = appendU64(dst, g.Lease)
	dst = appendU64(dst, g.Base)
	dst = appendU32(dst, g.Records)
	return appendU16(dst, g.Attempt)
}

func (c *cursor) grant() Grant {
	return Grant{Lease: c.u64(), Base: c.u64(), Records: c.u32(), Attempt: c.u16()}
}

// DecodeGrants appends the entries of a lease table to dst.
//
// Errors: BadRequest if the table has a partial entry, or an entry that is empty or overflows. dst is then returned
// unchanged.
func DecodeGrants(dst []Grant, table []byte) ([]Grant, error) {
	given := len(dst)
	c := cursor{b: table}
	for c.pos < len(table) && !c.bad {
		g := c.grant()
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
	SettleSnooze  SettleVerb = 6 // ready again after Millis, and the attempt does not count; refused until every node runs 0.4.0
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
//	subscription u32 | count u32 | count × ( verb u8 | lease u64 | base u64 | records u32 | millis u32 | reason str )
type Settle struct {
	Subscription uint32
	Items        []SettleItem
}

// SettleItem is a range of messages of one lease.
type SettleItem struct {
	Verb    SettleVerb
	Lease   uint64
	Base    uint64
	Records uint32 // 0 with SettleExtend means the rest of the lease
	Millis  uint32
	Reason  string // for nack and dead: the error; for an ack, see ResultReason; at most MaxReason bytes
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

// AppendTo appends the message to dst.
func (m *Settle) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU32(dst, m.Subscription), uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		dst = appendU64(appendU64(append(dst, uint8(it.Verb)), it.Lease), it.Base)
		dst = appendString(appendU32(appendU32(dst, it.Records), it.Millis), it.Reason)
	}
	return dst
}

// settleMin is the length in bytes of a SettleItem without reason.
const settleMin = 27

// Decode reads the message from src into m and reuses its memory, so items without a reason need no allocation in
// the steady state.
func (m *Settle) Decode(src []byte) error {
	c := cursor{b: src}
	m.Subscription, m.Items = c.u32(), m.Items[:0]
	for range Room(&m.Items, c.count(MaxSettleItems, settleMin)) {
		m.Items = append(m.Items, SettleItem{Verb: SettleVerb(c.u8()), Lease: c.u64(), Base: c.u64(), Records: c.u32(), Millis: c.u32(), Reason: c.str()})
	}
	return c.done("SETTLE")
}

// SettleReply lists the items that were refused; all others took effect.
//
//	count u32 | count × ( item u32 | status u16 | detail str )
type SettleReply struct{ Refused []SettleRefusal }

// SettleRefusal gives the reason why one item of a SETTLE did not take effect.
type SettleRefusal struct {
	Item   uint32
	Status Code
	Detail string
}

// Err returns the refusal as an error with its code and text.
func (r *SettleRefusal) Err() *Error {
	if r.Status == BadRequest && r.Detail == "unknown verb 6 of SETTLE" { // how versions up to 0.3.0 refuse SettleSnooze
		return &Error{Code: Unsupported, Detail: "snoozing needs a broker newer than version 0.3.0"}
	}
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

// AppendTo appends the message to dst.
func (m *SettleReply) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, uint32(len(m.Refused)))
	for i := range m.Refused {
		r := &m.Refused[i]
		dst = appendString(appendU16(appendU32(dst, r.Item), uint16(r.Status)), r.Detail)
	}
	return dst
}

// Decode reads the message from src into m and reuses its memory.
func (m *SettleReply) Decode(src []byte) error {
	c := cursor{b: src}
	m.Refused = m.Refused[:0]
	for range Room(&m.Refused, c.count(MaxSettleItems, 8)) {
		m.Refused = append(m.Refused, SettleRefusal{Item: c.u32(), Status: Code(c.u16()), Detail: c.str()})
	}
	return c.done("SETTLE reply")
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

// Peek lists a subscription's unsettled messages in a partition without changing them.
//
//	partition u32 | name str | state u8 | from u64 | limit u32
type Peek struct {
	Partition uint32
	Name      string // of the subscription
	State     MessageState
	From      uint64 // first offset to list
	Limit     uint32 // 0 = MaxListItems
}

// AppendTo appends the message to dst.
func (m *Peek) AppendTo(dst []byte) []byte {
	dst = append(appendString(appendU32(dst, m.Partition), m.Name), uint8(m.State))
	return appendU32(appendU64(dst, m.From), m.Limit)
}

// Decode reads the message from src.
func (m *Peek) Decode(src []byte) error {
	c := cursor{b: src}
	*m = Peek{Partition: c.u32(), Name: c.str(), State: MessageState(c.u8()), From: c.u64(), Limit: c.u32()}
	return c.done("PEEK")
}

// MaxPeekItems is the maximum number of messages in a PeekReply. With the longest holders they take 45,812 bytes.
const MaxPeekItems = 200

// PeekReply is one page. Next is the start of the next page, or NoStop if there is none.
//
//	next u64 | count u32 | count × ( offset u64 | state u8 | attempts u16 | at u64 | lease u64 | holder str )
type PeekReply struct {
	Next  uint64
	Items []PeekItem
}

// PeekItem is one message.
type PeekItem struct {
	Offset   uint64
	State    MessageState
	Attempts uint16 // deliveries so far
	At       uint64 // leased: deadline; retrying: next attempt; ns since 1970
	Lease    uint64 // leased: its id
	Holder   string // leased: the consumer
}

// peekMin is the length in bytes of a PeekItem without holder.
const peekMin = 29

// AddIfFits adds an item, with its holder truncated to MaxHolder bytes, and reports whether it fit. MaxPeekItems
// always fit. An item that does not fit starts the next page.
func (m *PeekReply) AddIfFits(item PeekItem) bool {
	if len(m.Items) == MaxPeekItems {
		return false
	}
	item.Holder = clipTo(item.Holder, MaxHolder)
	m.Items = append(m.Items, item)
	return true
}

// AppendTo appends the message to dst.
func (m *PeekReply) AppendTo(dst []byte) []byte {
	dst = appendU32(appendU64(dst, m.Next), uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		dst = appendU16(append(appendU64(dst, it.Offset), uint8(it.State)), it.Attempts)
		dst = appendString(appendU64(appendU64(dst, it.At), it.Lease), it.Holder)
	}
	return dst
}

// Decode reads the message from src.
func (m *PeekReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = PeekReply{Next: c.u64()}
	for range Room(&m.Items, c.count(MaxPeekItems, peekMin)) {
		m.Items = append(m.Items, PeekItem{Offset: c.u64(), State: MessageState(c.u8()), Attempts: c.u16(), At: c.u64(), Lease: c.u64(), Holder: c.str()})
	}
	return c.done("PEEK reply")
}
