package jobs

import (
	"context"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// Trace selects the messages of a topic whose histories are read.
type Trace struct {
	Topic     string
	Partition *uint32        // nil = all
	Ask       protocol.Trace // Each sets its partition
}

// FindTask makes the trace select the job of a task instead, if id is the ID of one.
func (t *Trace) FindTask(ctx context.Context, cl *client.Client, id string) error {
	task, err := FindTask(ctx, cl, t.Topic, id)
	if task != nil {
		t.Partition, t.Ask = &task.Partition, task.Trace()
	}
	return err
}

// ByPosition reports whether the trace selects by an offset or a ticket, rather than searching.
func (t *Trace) ByPosition() bool {
	return t.Ask.Kind == protocol.TraceOffset || t.Ask.Kind == protocol.TraceTicket
}

// History is the events of one message.
type History struct {
	Topic     string
	Partition uint32
	Events    []protocol.TraceEvent // at least one
	Letters   map[string]LetterFate // by queue; only in a trace by position
}

// Each calls take for the selected messages in the partitions that view does not skip, until it returns an error.
// mayRead spares requests for dead letters that would be denied.
func (t *Trace) Each(ctx context.Context, cl *client.Client, view *manage.Availability, mayRead func(topic string) bool, take func(*History) error) error {
	partitions, err := view.InTurn(ctx, cl, t.Topic, t.Partition)
	for _, t.Ask.Partition = range partitions {
		if view.Skip(t.Topic, t.Ask.Partition) {
			continue
		}
		for events, err := range Histories(ctx, cl, t.Topic, t.Ask) {
			if err != nil {
				return err
			}
			h := History{Topic: t.Topic, Partition: t.Ask.Partition, Events: events}
			// Finding dead letters and events takes further searches, so that is done only for a trace of a single message.
			if t.ByPosition() {
				h.Letters = LetterFates(ctx, cl, t.Topic, h.Partition, events, mayRead)
				h.nameEmitted(ctx, cl, mayRead)
			}
			if err := take(&h); err != nil {
				return err
			}
		}
	}
	return err
}

// StoppedAt returns the first address at which an open transaction ends a search, or "". Call it before the search, so
// that a transaction which ends in between is not missed.
func (t *Trace) StoppedAt(ctx context.Context, cl *client.Client, view *manage.Availability) string {
	if t.ByPosition() { // it fails if its message is hidden
		return ""
	}
	list, _ := manage.ListTransactions(ctx, cl, view, t.Topic, t.Partition) // the trace is worth showing without them
	for _, p := range list {
		if open, found := p.Blocking(); found {
			return protocol.Address{Topic: t.Topic, Partition: p.Number, Offset: open.First}.String()
		}
	}
	return ""
}

// Name is the address of the message, or its ticket while it has none.
func (h *History) Name() string {
	return Name(h.Topic, h.Partition, h.Events[0].Offset, h.Events[0].Lease)
}

// Statuses returns the message's current status in each queue.
func (h *History) Statuses(ctx context.Context, cl *client.Client) []QueueStatus {
	return Statuses(ctx, cl, h.Topic, OfEvent(h.Partition, &h.Events[0]))
}

// Letter returns the dead letter that an event has stored, if it is known.
func (h *History) Letter(e *protocol.TraceEvent) (LetterFate, bool) {
	fate, found := h.Letters[e.Subscription]
	return fate, found && e.Kind == protocol.TraceDead
}

// ContinuedBy names the job that follows the ack in an event. It is empty if there is none yet, or the broker cannot tell.
func (h *History) ContinuedBy(ctx context.Context, cl *client.Client, e *protocol.TraceEvent) string {
	if !flow.Continues(e) {
		return ""
	}
	s, err := Status(ctx, cl, h.Topic, e.Subscription, OfEvent(h.Partition, e))
	if err != nil { // the history is of use without it
		return ""
	}
	return Next(s)
}
