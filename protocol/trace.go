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
//wire:message label=TRACE
type Trace struct {
	Partition uint32
	Kind      TraceKind `wire:"means=trace kind"`
	Offset    uint64    // of the message, or a ticket
	Name      string    // of a header
	Value     string    // of the key or header
	From      Position  // where a search by key or header starts
	To        Position  // where it ends, exclusive
	Limit     uint32    // maximum events; 0 = a full page of 200
}

// MaxTraceEvents is the maximum number of events in a TraceReply. Fewer fit if their texts are long.
const MaxTraceEvents = 200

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
	Kind         TraceEventKind `wire:"means=trace event"`
	At           uint64         `wire:"means=time"` // append time of the event's record, ns since 1970; 0 = unknown
	Index        uint64         // of that record
	Offset       uint64         // of the message
	Attempt      uint16
	Lease        uint64 // its id; FIRED: the ticket
	Until        uint64 `wire:"means=time"` // ns since 1970; its meaning depends on kind
	Subscription string // its name; #n if the queue of generation n was removed
	Actor        string // the consumer, or the program that published; at most 200 bytes
	Reason       string // at most 1,024 bytes
}

// TraceReply lists events by message and time.
//
//wire:message label=TRACE reply
type TraceReply struct {
	More   bool         // the page is incomplete: request again from next
	Next   uint64       // an offset
	Events []TraceEvent `wire:"max=MaxTraceEvents"`
}

// Size is the length of the message in bytes.
func (m *TraceReply) Size() int {
	n := minSizeTraceReply + minSizeTraceEvent*len(m.Events)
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
	if len(m.Events) == MaxTraceEvents || m.Size()+minSizeTraceEvent+e.texts() > maxPayload {
		return false
	}
	m.Events = append(m.Events, e)
	return true
}
