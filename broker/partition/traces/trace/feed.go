package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A watched message is one that the trace is about. A ticket identifies a delayed batch, which fires when it is due. A
// generation is the number by which the log's records name a queue.

// messages adds the events of the watched messages in a message frame. If the client packed the records so that they
// cannot be read, the events come from the frame's header and prelude alone.
func (f *Finder) messages(frame protocol.Frame) error {
	h := frame.Header()
	p := frame.Prelude()
	fired := p.Flags&protocol.FlagTicket != 0
	// A frame with a ticket is a delayed batch that has become due. A watched ticket now gets its offset.
	if fired {
		if i, found := f.ticketAt(p.Ticket); found {
			f.fire(i, h.Offset())
		}
	}
	watched := f.within(h.Offset(), h.RecordCount())
	if len(watched) == 0 {
		return nil
	}
	// The records cannot be read, because they have an application's codec or are opaque. The loop runs over a copy,
	// since adding an event can change the watched offsets.
	if p.Codec != 0 && !frame.Compressed() || p.Layout == protocol.LayoutOpaque {
		for _, offset := range append([]uint64(nil), watched...) {
			f.published(frame, &p, offset, nil)
		}
		return nil
	}
	it := protocol.Records(frame)
	for it.Next() {
		if len(f.within(it.Record.Offset, 1)) == 0 {
			continue
		}
		f.published(frame, &p, it.Record.Offset, it.Record.Headers)
		if _, times := jobwire.CutRedriven(it.Record.Headers); times > 0 {
			f.add(protocol.TraceEvent{Kind: protocol.TraceRedriven, At: h.Timestamp(), Index: frame.Index(), Offset: it.Record.Offset, Reason: strconv.FormatUint(times, 10)})
		}
	}
	return it.Err()
}

// fire records that ticket i has fired and that its first message has the given offset. The ticket's events so far are
// assigned to that message, which is watched from now on.
func (f *Finder) fire(i int, offset uint64) {
	t := &f.tickets[i]
	// The offset is known already.
	if t.offset != protocol.NoStop {
		return
	}
	index := t.index
	t.offset = offset
	for i := range f.events {
		if e := &f.events[i]; e.Offset == protocol.NoStop && e.Lease == index {
			e.Offset = offset
		}
	}
	// Messages from cut on are left out of the trace, because of its limits.
	if offset >= f.cut {
		f.leaveOut(offset)
		return
	}
	f.Watch(offset)
}

// published adds the first event of the message at offset: FIRED if it was a delayed message, and otherwise PUBLISHED.
// For a fired one, the ticket is watched too, so that its earlier events are found. Redriven messages and those of
// recurring schedules use the ticket field for other purposes. The event's reason describes the batch, the priority,
// and any flow or queue that the message is for.
func (f *Finder) published(frame protocol.Frame, p *protocol.Prelude, offset uint64, headers protocol.Headers) {
	h := frame.Header()
	e := protocol.TraceEvent{Kind: protocol.TracePublished, At: h.Timestamp(), Index: frame.Index(), Offset: offset}
	redriven := p.RedriveMark() != protocol.NotRedriven
	if p.Flags&protocol.FlagTicket != 0 && !redriven && !cronwire.IsOccurrence(p.Ticket) {
		e.Kind, e.Lease = protocol.TraceFired, p.Ticket
		f.follow(p.Ticket, offset)
	}
	if p.Flags&protocol.FlagExpireAt != 0 {
		e.Until = p.ExpireAt
	}
	e.Reason = batchText(h.RecordCount(), p)
	if step := cmp.Or(flow.StepReason(headers), flow.EventReason(headers)); step != "" && !isLetter(headers) {
		// The size of the frame is left out, because it would be taken for that of the flow's batch.
		e.Reason = strings.TrimSuffix(step+", "+batchText(1, p), ", ")
	}
	if p.RedriveMark() == protocol.MarkOnlyGroup { // the frame has only a hash of its name
		e.Reason = strings.TrimPrefix(e.Reason+", only for the group that gave it up", ", ")
	} else if generation, addressed := flow.Addressee(p); addressed {
		e.Reason = strings.TrimPrefix(e.Reason+", only for queue "+f.name(generation), ", ")
	}
	f.add(e)
}

// isLetter reports whether a message is a dead letter, which also has the headers of its job.
func isLetter(headers protocol.Headers) bool {
	first, _, _, _ := headers.Next()
	return string(first) == jobwire.HeaderOriginTopic
}

// batchText describes a message's batch size and priority. It is empty for a single message in the normal lane.
func batchText(records uint32, p *protocol.Prelude) string {
	text := ""
	if records > 1 {
		text = "batch of " + strconv.FormatUint(uint64(records), 10)
	}
	if lane := p.EffectiveLane(); lane != protocol.LaneNormal {
		if text != "" {
			text += ", "
		}
		text += "priority " + lane.String()
	}
	return text
}

// leased adds a DELIVERED event for each watched message that a LEASE record grants.
func (f *Finder) leased(frame protocol.Frame) error {
	if !f.leaseConcerns(frame.Body()) {
		return nil
	}
	m := &f.lease
	if err := m.Decode(frame.Body()); err != nil {
		return err
	}
	name := f.name(m.Generation)
	for i := range m.Grants {
		g := &m.Grants[i]
		// The offsets are copied, because add may stop watching some of them.
		for _, offset := range append([]uint64(nil), f.within(g.Base, g.Records)...) {
			f.add(protocol.TraceEvent{Kind: protocol.TraceDelivered, At: frame.Header().Timestamp(), Index: frame.Index(), Offset: offset,
				Attempt: g.Attempt, Lease: g.Lease, Until: m.Deadline, Subscription: name, Actor: m.Holder})
		}
	}
	return nil
}

// settledKinds maps the verbs of a SETTLE record to kinds of event.
var settledKinds = [...]protocol.TraceEventKind{
	protocol.SettledAcked:    protocol.TraceAcked,
	protocol.SettledRetry:    protocol.TraceNacked,
	protocol.SettledReleased: protocol.TraceReleased,
	protocol.SettledExtended: protocol.TraceExtended,
	protocol.SettledDying:    protocol.TraceDying,
	protocol.SettledDead:     protocol.TraceDead,
	protocol.SettledExpired:  protocol.TraceExpired,
	protocol.SettledLost:     protocol.TraceLeaseLost,
	protocol.SettledSnoozed:  protocol.TraceSnoozed,
}

// settled adds an event for each watched message that a SETTLE record names. An item's time is shown only where it is a
// future one: the next retry, or the new deadline of a lease. A cancellation is stored as an expiry, and is recognized
// by its reason. The event's actor is the consumer that held the lease.
func (f *Finder) settled(frame protocol.Frame) error {
	if !f.settleConcerns(frame.Body()) {
		return nil
	}
	m := &f.settle
	if err := m.Decode(frame.Body()); err != nil {
		return err
	}
	// All verbs are checked first, so that a malformed record adds no event.
	for i := range m.Items {
		if v := m.Items[i].Verb; v == 0 || int(v) >= len(settledKinds) {
			return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("item %d: %s", i, v)}
		}
	}
	name := f.name(m.Generation)
	for i := range m.Items {
		it := &m.Items[i]
		e := protocol.TraceEvent{Kind: settledKinds[it.Verb], At: frame.Header().Timestamp(), Index: frame.Index(),
			Attempt: it.Attempts, Lease: it.Lease, Subscription: name, Reason: it.Reason}
		switch it.Verb {
		case protocol.SettledRetry, protocol.SettledExtended, protocol.SettledLost:
			e.Until = it.At
		case protocol.SettledExpired:
			if by, cancelled := strings.CutPrefix(it.Reason, jobwire.ReasonCancelled+" "); cancelled {
				e.Kind, e.Reason = protocol.TraceCancelled, by
			}
		case protocol.SettledSnoozed:
			e.Until, e.Reason = it.At, strings.TrimPrefix(it.Reason, protocol.SnoozePrefix)
		}
		for _, offset := range append([]uint64(nil), f.within(it.Base, it.Records)...) {
			e.Offset, e.Actor = offset, ""
			if it.Lease != 0 {
				e.Actor = f.holder(offset, it.Lease, name)
			}
			f.add(e)
		}
	}
	return nil
}

// filtered adds an event for each watched message that a FILTER record keeps out of a queue.
func (f *Finder) filtered(frame protocol.Frame) error {
	var m protocol.FilterRecord
	if err := m.Decode(frame.Body()); err != nil {
		return err
	}
	for _, offset := range slices.Clone(f.within(m.Base, m.Records)) {
		if m.Filtered(offset) {
			f.add(protocol.TraceEvent{Kind: protocol.TraceFiltered, At: frame.Header().Timestamp(), Index: frame.Index(), Offset: offset,
				Subscription: f.name(m.Generation)})
		}
	}
	return nil
}

// subscription keeps the table of queue names up to date from a SUBSCRIPTION record, because the other records name a
// queue only by its generation. The table holds at most MaxNames.
func (f *Finder) subscription(frame protocol.Frame) error {
	var m protocol.SubscriptionRecord
	if err := m.Decode(frame.Body()); err != nil {
		return err
	}
	switch m.Action {
	case protocol.SubscriptionRemoved:
		delete(f.names, m.Generation)
	case protocol.SubscriptionCreated, protocol.SubscriptionAltered:
		if f.names == nil {
			f.names = make(map[uint32]string)
		}
		if _, known := f.names[m.Generation]; known || len(f.names) < MaxNames {
			f.names[m.Generation] = bounded(m.Spec.Name, protocol.MaxGroup)
		}
	default:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("action %d of a queue", m.Action)}
	}
	return nil
}

// scheduled adds the event for a SCHEDULE record of a watched ticket. The first record of a batch gives SCHEDULED.
// Retention may copy it to a later index, which gives SCHEDULED with the reason "carried". A copy that lacks one of the
// messages gives CANCELLED for that message's ID.
func (f *Finder) scheduled(frame protocol.Frame) error {
	index := protocol.TicketOf(frame)
	i, found := f.ticketAt(index)
	if !found || f.known(&protocol.TraceEvent{Kind: protocol.TraceCancelled, Index: frame.Index(), Offset: f.tickets[i].offset, Lease: index}) {
		return nil
	}
	inner, err := protocol.Scheduled(frame)
	if err != nil {
		return err
	}
	p := inner.Prelude()
	e := protocol.TraceEvent{Kind: protocol.TraceScheduled, At: frame.Header().Timestamp(), Index: frame.Index(), Offset: f.tickets[i].offset,
		Lease: index, Until: frame.Prelude().DeliverAt, Reason: batchText(inner.Header().RecordCount(), &p)}
	if index != frame.Index() {
		e.Reason = strings.TrimPrefix(e.Reason+", carried", ", ")
	}
	// Cancellations of single messages are shown only for a ticket without an offset. The trace of an offset omits the
	// other messages of its batch.
	if e.Offset == protocol.NoStop && e.Index > f.batch.index {
		if ids := f.batch.replace(index, e.Index, inner); ids != "" {
			e.Kind, e.Until, e.Reason = protocol.TraceCancelled, 0, "only ID "+ids
		}
	}
	f.add(e)
	return nil
}

// FeedWaiting is Feed for the SCHEDULE record of a watched ticket whose later records are not fed. If the ticket is now
// due at another time, it adds one MOVED event, without a time.
func (f *Finder) FeedWaiting(frame protocol.Frame, due uint64) error {
	err, index := f.Feed(frame), protocol.TicketOf(frame)
	if i, found := f.ticketAt(index); err == nil && found && due != frame.Prelude().DeliverAt {
		f.add(protocol.TraceEvent{Kind: protocol.TraceMoved, Index: frame.Index(), Offset: f.tickets[i].offset, Lease: index, Until: due})
	}
	return err
}

// cancelled adds the event for a CANCEL record of a watched ticket, which cancels the batch or changes its due time.
func (f *Finder) cancelled(frame protocol.Frame) error {
	var m protocol.CancelRecord
	if err := m.Decode(frame.Body()); err != nil {
		return err
	}
	i, found := f.ticketAt(m.Index)
	if !found {
		return nil
	}
	e := protocol.TraceEvent{Kind: protocol.TraceMoved, At: frame.Header().Timestamp(), Index: frame.Index(), Offset: f.tickets[i].offset,
		Lease: m.Index, Until: m.Due}
	if m.Due == 0 {
		e.Kind = protocol.TraceCancelled
	}
	f.add(e)
	return nil
}
