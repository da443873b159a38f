package httpapi

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

type traceInput struct {
	topicPath
	Partition *uint32   `query:"partition" doc:"Required with offset or ticket if the topic has several partitions. Default: all."`
	Offset    *uint64   `query:"offset"`
	Ticket    *uint64   `query:"ticket"`
	Key       *string   `query:"key"`
	Header    *string   `query:"header" doc:"name:value, or name=value if no message matches that."`
	ID        *string   `query:"id" doc:"A message ID, which is searched like a header, or the ID of a Python task's handle or of a Django result."`
	From      *position `query:"from" implied:"start" doc:"Where the search by key or header starts."`
	To        *position `query:"to" implied:"end" doc:"Where it ends."`
	Limit     uint32    `query:"limit" default:"1000" range:"1-10000" doc:"Events."`
	partialChoice
}

type traceEvents struct {
	Jobs      []jobStatus  `json:"jobs,omitzero" doc:"In a trace by offset or ticket: the message's current status in each of the first 64 queues."`
	Events    []traceEvent `json:"events" doc:"By message, then by time."`
	Truncated bool         `json:"truncated" doc:"There are more events than limit."`
	StoppedAt string       `json:"stopped_at,omitzero" doc:"In a search: the first address of an open transaction. The messages in and behind open transactions are not searched."`
	omissions
}

type traceEvent struct {
	Event     string  `json:"event" doc:"PUBLISHED, REPLICATED, SCHEDULED, MOVED, CANCELLED, FIRED, FILTERED, DELIVERED, EXTENDED, RELEASED, SNOOZED, NACKED, LEASE_LOST, ACKED, DYING, DEAD, EXPIRED, REDRIVEN or RETAINED."`
	Partition uint32  `json:"partition"`
	Offset    *uint64 `json:"offset,omitzero" doc:"Absent while a delayed message has none."`
	At        instant `json:"at,omitzero"`
	Queue     string  `json:"queue,omitzero"`
	Attempt   uint16  `json:"attempt,omitzero"`
	Until     instant `json:"until,omitzero" doc:"The due time, the end of the lease, the next attempt or the end of retention."`
	Actor     string  `json:"actor,omitzero"`
	Reason    string  `json:"reason,omitzero"`

	Ticket uint64      `json:"ticket,omitzero" doc:"While a delayed message has no offset."`
	Letter *letterFate `json:"letter,omitzero" doc:"With DEAD in a trace by offset or ticket, if the caller may read the dead letter."`

	FromTicket uint64 `json:"from_ticket,omitzero" doc:"With FIRED: the ticket that the message had while it was delayed."`
	Parent     string `json:"parent,omitzero" doc:"With PUBLISHED or FIRED of a step of a flow or an emitted event: the address of the job that returned it."`

	ContinuedBy string `json:"continued_by,omitzero" doc:"With ACKED of a job that continued: the address or ticket of its last successor or its callback, once that is stored."`
}

type letterFate struct {
	Address string  `json:"address"`
	State   string  `json:"state" enum:"waiting,redriven,dropped,settled" doc:"settled: it was purged, expired, or acked by other means."`
	At      instant `json:"at,omitzero" doc:"When it stopped waiting."`
	Copy    string  `json:"copy,omitzero" doc:"The address of the redriven message."`
}

// headers returns what the parameter header can mean.
func (in *traceInput) headers() []jobs.Header {
	return jobs.SplitHeader(valueOr(in.Header, ""), ":")
}

// request builds the TRACE request from the one selector that the input must have. FindHeader completes that of a header.
func (in *traceInput) request(now time.Time) (protocol.Trace, error) {
	m, given := protocol.Trace{From: protocol.Start, To: protocol.End}, 0
	if in.From != nil {
		m.From = in.From.at(now)
	}
	if in.To != nil {
		m.To = in.To.at(now)
	}
	if (m.From != protocol.Start || m.To != protocol.End) && (in.Offset != nil || in.Ticket != nil) {
		return m, badRequest(`"from" and "to" limit a search by "key" or "header"; leave them out with "offset" or "ticket"`)
	}
	if in.Offset != nil {
		m.Kind, m.Offset, given = protocol.TraceOffset, *in.Offset, given+1
	}
	if in.Ticket != nil {
		m.Kind, m.Offset, given = protocol.TraceTicket, *in.Ticket, given+1
	}
	if in.Key != nil {
		m.Kind, m.Value, given = protocol.TraceKey, *in.Key, given+1
	}
	if in.Header != nil {
		if len(in.headers()) == 0 {
			return m, badRequest(`"header": %.100q is not name:value or name=value`, *in.Header)
		}
		m.Kind, given = protocol.TraceHeader, given+1
	}
	if in.ID != nil {
		m.Kind, m.Name, m.Value = protocol.TraceHeader, protocol.IDHeader, *in.ID
		given++
	}
	if given != 1 {
		return m, badRequest(`give exactly one of "offset", "ticket", "key" and "header", or "id"`)
	}
	return m, nil
}

// trace returns the events in the life of the messages that the request selects. For a single message it adds its
// current status in each queue.
func trace(a admin, in *traceInput) (traceEvents, error) {
	out := traceEvents{Events: []traceEvent{}}
	m, err := in.request(a.now())
	if err != nil {
		return out, err
	}
	t := jobs.Trace{Topic: in.Topic, Partition: in.Partition, Ask: m}
	// An offset or a ticket names a message only within a partition, which may be left out only if there is just one.
	if t.ByPosition() && in.Partition == nil {
		partitions, err := manage.SelectPartitions(a.ctx, a.Client, in.Topic, nil)
		if err != nil {
			return out, err
		}
		if len(partitions) > 1 {
			return out, badRequest(`"partition": required, because topic %s has %d`, in.Topic, len(partitions))
		}
	}
	// The ID may be that of a Python task, and a header's text may split in several ways. Both are resolved first.
	if err := t.FindTask(a.ctx, a.Client, valueOr(in.ID, "")); err != nil {
		return out, err
	}
	if err := t.FindHeader(a.ctx, a.Client, a.available, in.headers()); err != nil {
		return out, err
	}
	out.StoppedAt = t.StoppedAt(a.ctx, a.Client, a.available)
	err = t.Each(a.ctx, a.Client, a.available, a.mayRead, func(h *jobs.History) error {
		if t.ByPosition() { // there is only one message
			for _, s := range h.Statuses(a.ctx, a.Client) {
				out.Jobs = append(out.Jobs, jobStatusOf(in.Topic, s.Queue, s.JobStatus))
			}
		}
		for i := range h.Events {
			if len(out.Events) == int(in.Limit) {
				return errPageFull
			}
			out.Events = append(out.Events, a.traceEventOf(h, &h.Events[i]))
		}
		return nil
	})
	if out.Truncated = errors.Is(err, errPageFull); err != nil && !out.Truncated {
		return out, err
	}
	return out, nil
}

// traceEventOf converts an event to JSON. The protocol has a delayed message's ticket in the field Lease.
func (a admin) traceEventOf(h *jobs.History, e *protocol.TraceEvent) traceEvent {
	event := traceEvent{Event: e.Kind.String(), Partition: h.Partition, Offset: known(e.Offset), At: instant(e.At), Queue: e.Subscription,
		Attempt: e.Attempt, Until: instant(e.Until), Actor: e.Actor, Reason: e.Reason, Parent: flow.ParentIn(e), ContinuedBy: h.ContinuedBy(a.ctx, a.Client, e)}
	// A message that is still delayed has no offset yet.
	if e.Offset == protocol.NoStop {
		event.Ticket = e.Lease
	} else if e.Kind == protocol.TraceFired {
		event.FromTicket = e.Lease
	}
	if f, found := h.Letter(e); found {
		event.Letter = &letterFate{f.Letter.String(), f.State, instant(f.At), f.Copy}
	}
	return event
}
