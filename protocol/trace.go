package protocol

// TraceKind is how a TRACE finds its messages.
type TraceKind uint8

// The ways to find messages.
const (
	TraceOffset TraceKind = 0 // Offset
	TraceTicket TraceKind = 1 // Offset is the index of a SCHEDULE record
	TraceKey    TraceKind = 2 // Value is the key
	TraceHeader TraceKind = 3 // Name and Value are a header
)

// String names the kind.
func (k TraceKind) String() string {
	return enumName(k, "kind", []string{"offset", "ticket", "key", "header"})
}

// Trace requests the history of messages in a partition of the topic in the key.
//
//	partition u32 | kind u8 | offset u64 | name str | value str | from position | to position | limit u32
type Trace struct {
	Partition uint32
	Kind      TraceKind
	Offset    uint64
	Name      string
	Value     string
	From, To  Position // where a search by key or header starts
	Limit     uint32   // events; 0 = MaxTraceEvents
}

// MaxTraceEvents is the maximum number of events in a TraceReply. Fewer fit if their texts are long.
const MaxTraceEvents = 200

// AppendTo appends the message to dst.
func (m *Trace) AppendTo(dst []byte) []byte {
	dst = appendU64(append(appendU32(dst, m.Partition), uint8(m.Kind)), m.Offset)
	dst = m.From.appendTo(appendString(appendString(dst, m.Name), m.Value))
	return appendU32(m.To.appendTo(dst), m.Limit)
}

// Decode reads the message from src.
func (m *Trace) Decode(src []byte) error {
	c := cursor{b: src}
	*m = Trace{Partition: c.u32(), Kind: TraceKind(c.u8()), Offset: c.u64(), Name: c.str(), Value: c.str(),
		From: c.position(), To: c.position(), Limit: c.u32()}
	return c.done("TRACE")
}

// TraceEventKind is the type of a trace event.
type TraceEventKind uint8

// The events in a message's history.
const (
	TracePublished  TraceEventKind = 1
	TraceReplicated TraceEventKind = 2
	TraceScheduled  TraceEventKind = 3 // due at Until
	TraceMoved      TraceEventKind = 4 // now due at Until
	TraceCancelled  TraceEventKind = 5
	TraceFired      TraceEventKind = 6 // from the ticket in Lease
	TraceDelivered  TraceEventKind = 7 // to Actor; the lease ends at Until
	TraceExtended   TraceEventKind = 8 // due at Until
	TraceReleased   TraceEventKind = 9
	TraceNacked     TraceEventKind = 10 // next attempt at Until
	TraceLeaseLost  TraceEventKind = 11 // next attempt at Until
	TraceAcked      TraceEventKind = 12
	TraceDying      TraceEventKind = 13 // waiting to be dead-lettered
	TraceDead       TraceEventKind = 14
	TraceExpired    TraceEventKind = 15
	TraceRedriven   TraceEventKind = 16 // redriven from the dead-letter topic
	TraceRetained   TraceEventKind = 17 // retained at least to Until; 0 = forever
	TraceSnoozed    TraceEventKind = 18 // ready again at Until
	TraceFiltered   TraceEventKind = 19 // the subscription's filter kept it out
)

var traceNames = [...]string{"", "PUBLISHED", "REPLICATED", "SCHEDULED", "MOVED", "CANCELLED", "FIRED", "DELIVERED", "EXTENDED", "RELEASED",
	"NACKED", "LEASE_LOST", "ACKED", "DYING", "DEAD", "EXPIRED", "REDRIVEN", "RETAINED", "SNOOZED", "FILTERED"}

// String names the event.
func (k TraceEventKind) String() string {
	if k > 0 && int(k) < len(traceNames) {
		return traceNames[k]
	}
	return "EVENT_" + itoa(uint64(k))
}

// TraceEvent is one event.
type TraceEvent struct {
	Kind         TraceEventKind
	At           uint64 // append time of the event's record, ns since 1970; 0 = unknown
	Index        uint64 // of that record
	Offset       uint64 // of the message
	Attempt      uint16
	Lease        uint64
	Until        uint64 // ns since 1970; its meaning depends on Kind
	Subscription string // its name; "#n" if the subscription of generation n was removed
	Actor        string // the consumer, or the program that published; at most MaxHolder bytes
	Reason       string // at most MaxReason bytes
}

// TraceReply lists events by message and time. More is set if the page is incomplete; request again from the offset
// Next.
//
//	more u8 | next u64 | count u32 | count × ( kind u8 | at u64 | index u64 | offset u64 | attempt u16 | lease u64 | until u64 |
//	subscription str | actor str | reason str )
type TraceReply struct {
	More   bool
	Next   uint64
	Events []TraceEvent
}

// traceMin is the length in bytes of a TraceEvent without texts.
const traceMin = 49

// Size is the length of the message in bytes.
func (m *TraceReply) Size() int {
	n := 13 + traceMin*len(m.Events)
	for i := range m.Events {
		n += m.Events[i].texts()
	}
	return n
}

func (e *TraceEvent) texts() int { return len(e.Subscription) + len(e.Actor) + len(e.Reason) }

// AddIfFits adds an event, with its texts truncated to MaxGroup, MaxHolder and MaxReason bytes, and reports whether
// it fit. Any event fits in an empty page, and at least 42 fit in one page.
func (m *TraceReply) AddIfFits(e TraceEvent) bool {
	e.Subscription, e.Actor, e.Reason = clipTo(e.Subscription, MaxGroup), clipTo(e.Actor, MaxHolder), clipTo(e.Reason, MaxReason)
	if len(m.Events) == MaxTraceEvents || m.Size()+traceMin+e.texts() > maxPayload {
		return false
	}
	m.Events = append(m.Events, e)
	return true
}

// AppendTo appends the message to dst.
func (m *TraceReply) AppendTo(dst []byte) []byte {
	dst = append(dst, b2u(m.More))
	dst = appendU64(dst, m.Next)
	dst = appendU32(dst, uint32(len(m.Events)))
	for i := range m.Events {
		e := &m.Events[i]
		dst = append(dst, uint8(e.Kind))
		dst = appendU64(dst, e.At)
		dst = appendU64(dst, e.Index)
		dst = appendU64(dst, e.Offset)
		dst = appendU16(dst, e.Attempt)
		dst = appendU64(dst, e.Lease)
		dst = appendU64(dst, e.Until)
		dst = appendString(dst, e.Subscription)
		dst = appendString(dst, e.Actor)
		dst = appendString(dst, e.Reason)
	}
	return dst
}

// Decode reads the message from src.
func (m *TraceReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TraceReply{More: c.u8() != 0, Next: c.u64()}
	for range Room(&m.Events, c.count(MaxTraceEvents, traceMin)) {
		m.Events = append(m.Events, TraceEvent{Kind: TraceEventKind(c.u8()), At: c.u64(), Index: c.u64(), Offset: c.u64(),
			Attempt: c.u16(), Lease: c.u64(), Until: c.u64(), Subscription: c.str(), Actor: c.str(), Reason: c.str()})
	}
	return c.done("TRACE reply")
}
