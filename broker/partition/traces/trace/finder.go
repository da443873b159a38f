package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	// MaxWatched limits the offsets, and separately the tickets, that a Finder watches.
	MaxWatched = 1000
	// MaxNames bounds the names of subscriptions that a Finder learns from records.
	MaxNames = 10_000
)

// Finder collects what happened to the watched messages of one partition, from the frames of its log:
//
//	PUBLISHED            their frame                          reason: batch of n or its parent, lane; until: it expires
//	REDRIVEN             their frame, when the record says so  reason: how often
//	FIRED                their frame, when it has a ticket     lease: the ticket
//	SCHEDULED            the ticket's SCHEDULE records         until: it is due; reason: carried
//	MOVED, CANCELLED     CANCEL records of the ticket          until: it is due
//	CANCELLED            a SCHEDULE record that lacks an ID    reason: the ID
//	DELIVERED            LEASE records                        actor: the holder; until: the deadline
//	EXTENDED, RELEASED, SNOOZED, NACKED, LEASE_LOST, ACKED, DYING, DEAD, EXPIRED
//	                     SETTLE records                       actor: whose lease it was
//
// It does not see who published a message, which nodes have it, or how long it is retained; the owner adds those
// events.
//
// Feed frames in index order. Those of tickets may come later, and a frame that is fed twice counts once.
// Consecutive extensions of one lease become one event, the last, whose reason gives the count: 4 times.
//
//	watched  12 40 41 │ 90 …      offsets, sorted
//	                  └ cut: nothing is reported from here on, because the event limit is reached
//
// Ownership: not safe for concurrent use; results are the caller's. Bounds: MaxWatched offsets and tickets, MaxNames
// names, the IDs of one batch, the limit of events with texts as long as the protocol allows.
type Finder struct {
	// immutable
	limit int

	// owned by the caller
	lookup  func(generation uint32) string
	watched []uint64          // sorted, below cut
	tickets []ticket          // sorted by index
	names   map[uint32]string // by generation, learnt from records
	events  []protocol.TraceEvent
	cut     uint64   // offsets from here on are left out; NoStop = none are
	more    bool     // something was left out
	batch   batchIDs // the newest SCHEDULE record of a watched ticket

	// scratch
	lease  protocol.LeaseRecord
	settle protocol.SettleRecord
}

// ticket is a scheduled batch and the message that it became.
type ticket struct {
	index  uint64
	offset uint64 // NoStop until it fired
}

// New returns a Finder that reports at most limit events; 0 = protocol.MaxTraceEvents.
func New(limit int) *Finder {
	if limit <= 0 {
		limit = protocol.MaxTraceEvents
	}
	return &Finder{limit: limit, cut: protocol.NoStop}
}

// Names sets a function that names subscriptions whose SUBSCRIPTION records are not fed. If it returns "", the name
// is "#" and the generation.
func (f *Finder) Names(lookup func(generation uint32) string) { f.lookup = lookup }

// Watch adds a message to watch in the frames that are fed from now on.
//
// Bounds: beyond MaxWatched the highest offset is dropped, and More reports it.
func (f *Finder) Watch(offset uint64) {
	if offset >= f.cut {
		f.more = true
		return
	}
	i, found := slices.BinarySearch(f.watched, offset)
	if found {
		return
	}
	f.watched = slices.Insert(f.watched, i, offset)
	if len(f.watched) > MaxWatched {
		f.leaveOut(f.watched[MaxWatched])
	}
}

// WatchTicket adds the batch of a SCHEDULE record: its events until it fires, and then those of its first message.
//
// Bounds: tickets beyond MaxWatched are dropped, and More reports it.
func (f *Finder) WatchTicket(index uint64) { f.follow(index, protocol.NoStop) }

// follow starts to watch the ticket with that index. offset is that of the message which it became, or NoStop if that
// is not known. A ticket that is already watched only gets its missing offset. Beyond MaxWatched tickets, it is left
// out, and More reports that.
func (f *Finder) follow(index, offset uint64) {
	i, found := f.ticketAt(index)
	switch {
	case found && f.tickets[i].offset == protocol.NoStop:
		f.tickets[i].offset = offset
	case found:
	case len(f.tickets) == MaxWatched:
		f.more = true
	default:
		f.tickets = slices.Insert(f.tickets, i, ticket{index, offset})
	}
}

func (f *Finder) ticketAt(index uint64) (int, bool) {
	return slices.BinarySearchFunc(f.tickets, index, func(t ticket, index uint64) int { return cmp.Compare(t.index, index) })
}

// Watching is the number of messages that are watched.
func (f *Finder) Watching() int { return len(f.watched) }

// Tickets appends to dst the indexes of the SCHEDULE records that are watched, or that released watched messages.
// The frames between such a record and its message hold the events of the scheduled batch.
func (f *Finder) Tickets(dst []uint64) []uint64 {
	for _, t := range f.tickets {
		dst = append(dst, t.index)
	}
	return dst
}

// More reports whether messages were dropped because of a limit. next is the first of them, from which to request
// again, or NoStop if a single message has too many events. Keep feeding anyway, or the latest events of the earlier
// messages will be missing.
func (f *Finder) More() (next uint64, more bool) { return f.cut, f.more }

// Events returns the events ordered by offset, then index. Those of a batch that has not fired come last, by ticket,
// and have the offset NoStop.
//
// Bounds: as many complete messages as fit the limit; see More. A message with more events than the limit keeps its
// first and last ones.
func (f *Finder) Events() []protocol.TraceEvent {
	list := slices.Clone(f.events)
	slices.SortStableFunc(list, func(a, b protocol.TraceEvent) int {
		if a.Offset == protocol.NoStop && b.Offset == protocol.NoStop && a.Lease != b.Lease {
			return cmp.Compare(a.Lease, b.Lease)
		}
		return cmp.Or(cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Index, b.Index))
	})
	return list
}

// Feed processes a frame, which must have passed CheckStored. A frame that concerns no watched message costs no
// memory.
//
// Ownership: the frame is not kept. Errors: BadRequest and BadFrame for a malformed body, with its opcode and index;
// the frame is ignored, and feeding can continue.
func (f *Finder) Feed(frame protocol.Frame) error {
	op := frame.Opcode()
	var err error
	switch op {
	case protocol.ControlNone:
		err = f.messages(frame)
	case protocol.ControlLease:
		err = f.leased(frame)
	case protocol.ControlSettle:
		err = f.settled(frame)
	case protocol.ControlFilter:
		err = f.filtered(frame)
	case protocol.ControlSubscr:
		err = f.subscription(frame)
	case protocol.ControlSchedule:
		err = f.scheduled(frame)
	case protocol.ControlCancel:
		err = f.cancelled(frame)
	}
	if err != nil {
		return fmt.Errorf("trace: %s frame at index %d: %w", op, frame.Index(), err)
	}
	return nil
}

// within returns the watched offsets in [base, base+records).
func (f *Finder) within(base uint64, records uint32) []uint64 {
	from, _ := slices.BinarySearch(f.watched, base)
	to := from
	for to < len(f.watched) && f.watched[to]-base < uint64(records) {
		to++
	}
	return f.watched[from:to]
}

// add records an event, unless it is a duplicate or its message was cut off. Consecutive extensions of a lease are
// merged. If the limit is exceeded, the message with the highest offset is dropped. If there is only one message, its
// middle event is dropped.
func (f *Finder) add(e protocol.TraceEvent) {
	if e.Offset != protocol.NoStop && e.Offset >= f.cut {
		return
	}
	// Skip a duplicate, and an extension of a lease that the message has already left.
	if f.known(&e) || e.Kind == protocol.TraceExtended && f.hasLeftLease(&e) {
		return
	}
	e.Reason, e.Actor = bounded(e.Reason, protocol.MaxReason), bounded(e.Actor, protocol.MaxHolder)
	if i := f.last(e.Offset); i >= 0 && e.Kind == protocol.TraceExtended {
		if last := &f.events[i]; last.Kind == e.Kind && last.Lease == e.Lease && last.Subscription == e.Subscription {
			// Count the extension only if it is later in the log. Otherwise it was already counted.
			if e.Index > last.Index {
				e.Reason = timesText(last.Reason)
				*last = e
			}
			return
		}
	}
	f.events = append(f.events, e)
	if len(f.events) <= f.limit {
		return
	}
	// There are too many events, so drop one message or, if there is only one, its middle event.
	least, greatest := e.Offset, e.Offset
	for i := range f.events {
		least, greatest = min(least, f.events[i].Offset), max(greatest, f.events[i].Offset)
	}
	if least < greatest {
		f.leaveOut(greatest)
		return
	}
	f.more = true
	f.events = slices.Delete(f.events, (f.limit+1)/2, (f.limit+1)/2+1)
}

// timesText returns the reason of a merged extension, given the previous reason: "" becomes "2 times", then "3 times".
func timesText(before string) string {
	n, err := strconv.Atoi(strings.TrimSuffix(before, " times"))
	if err != nil {
		n = 1
	}
	return strconv.Itoa(n+1) + " times"
}

// known reports whether e was already recorded, which happens when a frame is fed twice.
func (f *Finder) known(e *protocol.TraceEvent) bool {
	for i := range f.events {
		if k := &f.events[i]; k.Index == e.Index && k.Offset == e.Offset && k.Kind == e.Kind && k.Lease == e.Lease {
			return true
		}
	}
	return false
}

// hasLeftLease reports whether the message of an EXTENDED event had already been settled under that lease. An extension
// names the whole range of its lease, so it would otherwise appear in the trace of a message that had left it.
func (f *Finder) hasLeftLease(extension *protocol.TraceEvent) bool {
	return slices.ContainsFunc(f.events, func(e protocol.TraceEvent) bool {
		sameLease := e.Offset == extension.Offset && e.Lease == extension.Lease && e.Subscription == extension.Subscription
		settles := e.Kind != protocol.TraceDelivered && e.Kind != protocol.TraceExtended
		return sameLease && settles && e.Index <= extension.Index
	})
}

// last returns the position of the last event of a message, or -1.
func (f *Finder) last(offset uint64) int {
	for i := len(f.events) - 1; i >= 0; i-- {
		if f.events[i].Offset == offset {
			return i
		}
	}
	return -1
}

// leaveOut is called when a limit is reached. It drops all messages from offset on, with their events and tickets, so
// that the remaining traces are complete and the caller can ask again from there. Batches that have not fired have the
// offset NoStop, and are dropped only if that is the argument.
func (f *Finder) leaveOut(offset uint64) {
	left := func(o uint64) bool { return o >= offset && (o != protocol.NoStop || offset == protocol.NoStop) }
	f.cut, f.more = min(f.cut, offset), true
	i, _ := slices.BinarySearch(f.watched, f.cut)
	f.watched = f.watched[:i]
	f.events = slices.DeleteFunc(f.events, func(e protocol.TraceEvent) bool { return left(e.Offset) })
	f.tickets = slices.DeleteFunc(f.tickets, func(t ticket) bool { return left(t.offset) })
}

// holder returns the holder of a lease, or "" if its LEASE record was not fed.
func (f *Finder) holder(offset, lease uint64, subscription string) string {
	for i := range f.events {
		e := &f.events[i]
		if e.Kind == protocol.TraceDelivered && e.Offset == offset && e.Lease == lease && e.Subscription == subscription {
			return e.Actor
		}
	}
	return ""
}

// name returns the subscription name of a generation, or "#" and the number if it is not known.
func (f *Finder) name(generation uint32) string {
	if name := f.names[generation]; name != "" {
		return name
	}
	if f.lookup != nil {
		if name := f.lookup(generation); name != "" {
			return name
		}
	}
	return "#" + strconv.FormatUint(uint64(generation), 10)
}

// bounded truncates s to at most that many bytes of valid UTF-8.
func bounded(s string, most int) string {
	if len(s) <= most {
		return s
	}
	return strings.ToValidUTF8(s[:most], "")
}
