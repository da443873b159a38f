package workload

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// Check implements Workload.
func (w *jobs) Check(ctx context.Context) error {
	// After a power cut, a lease or an expiry that was not durable happens again.
	if err := w.Drain(ctx); err != nil {
		return err
	}
	for _, q := range w.queues {
		q.Pauses = q.target.pauses
		q.Filters = q.target.filters()
		for _, call := range q.target.Calls(Purges) {
			w.recordAction(q, &model.Action{Call: call, Kind: model.PurgeAll})
		}
	}
	if err := Eventually(ctx, func() error { return w.readFinalState(ctx) }); err != nil {
		return err
	}
	if err := Eventually(ctx, func() error { return w.followAtTheEnd(ctx) }); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Conditions = w.Conditions()
	w.Report(w.history.Check())
	return nil
}

func (w *jobs) readFinalState(ctx context.Context) error {
	stored, err := w.readJobs(ctx)
	if err != nil {
		return fmt.Errorf("read the jobs: %w", err)
	}
	if err := w.readTraces(ctx, stored); err != nil {
		return fmt.Errorf("trace the jobs: %w", err)
	}
	for _, q := range w.queues {
		q.Counts, err = w.counts(ctx, q)
		err = errors.Join(err, w.readWithdrawn(ctx, q), w.readStatuses(ctx, q), w.readLetters(ctx, q), w.readOutputs(ctx, q))
		if err != nil {
			return fmt.Errorf("queue %s: %w", q.Name, err)
		}
	}
	return nil
}

// ReadAll calls each for every message that a topic has now.
func (p *Process) ReadAll(ctx context.Context, topic string, each func(*client.Record), options ...client.ReadOption) error {
	for r, err := range p.Read(ctx, topic, append(options, client.From(protocol.Start), client.Until(protocol.End))...) {
		if err != nil {
			return err
		}
		each(r)
	}
	return nil
}

func (w *jobs) readJobs(ctx context.Context) (map[model.Address]*model.Message, error) {
	read := map[model.Address]bool{}
	err := w.admin.ReadAll(ctx, jobsTopic, func(r *client.Record) { read[model.Address{Partition: r.Partition, Offset: r.Offset}] = true })
	if err != nil {
		return nil, err
	}
	stored := map[model.Address]*model.Message{}
	w.history.Stored = nil
	return stored, w.admin.ReadAll(ctx, jobsTopic, func(r *client.Record) {
		w.mu.Lock()
		defer w.mu.Unlock()
		m := &model.Message{Address: model.Address{Partition: r.Partition, Offset: r.Offset}, At: w.Since(r.Time())}
		m.Number, m.Intact = w.identify(r)
		m.Redrives = int(headerNumber(r, "x-redriven"))
		m.Redriven = m.Redrives > 0
		m.Read = read[m.Address]
		if m.Redriven {
			m.OnlyFor = w.queues[0].Name
		} else {
			m.CancelledIn = cancelledIn(r)
		}
		stored[m.Address] = m
		w.history.Stored = append(w.history.Stored, m)
	}, client.IncludeQueueOnly())
}

// cancelledIn returns the queues that cancelled a message while it was delayed.
func cancelledIn(r *client.Record) (queues []string) {
	for _, header := range r.HeaderList() {
		if header.Name == jobwire.HeaderCancelledIn {
			_, queue, _ := strings.Cut(string(header.Value), " ")
			queues = append(queues, queue)
		}
	}
	return queues
}

// longestTrace is below the most events that the trace of one message has, which include some that are not about queues.
const longestTrace = protocol.MaxTraceEvents - 10

// readTraces gives each queue its events, and each message the place of its publish.
func (w *jobs) readTraces(ctx context.Context, stored map[model.Address]*model.Message) error {
	traces := map[string][]model.Event{}
	lengths := map[model.Address]int{}
	for partition := range uint32(w.settings.Get("partitions")) {
		search := protocol.Trace{Partition: partition, Kind: protocol.TraceHeader, Name: traceHeader, Value: traceValue, From: protocol.Start, To: protocol.End}
		for e, err := range w.admin.Trace(ctx, jobsTopic, search) {
			if err != nil {
				return err
			}
			address := model.Address{Partition: partition, Offset: e.Offset}
			// A trace leaves out the middle of a longer history, such as that of a job that cannot be read for a while.
			if lengths[address]++; lengths[address] == longestTrace {
				w.Reach("trace too long")
				w.history.TraceIncomplete = true
			}
			switch m := stored[address]; {
			case e.Subscription != "":
				if e.Kind == protocol.TraceDelivered && jobwire.IsReclaimLease(e.Lease, e.Offset) {
					w.Reach("job reclaimed")
				}
				traces[e.Subscription] = append(traces[e.Subscription], w.eventOf(address, e))
			case m != nil && e.Kind == protocol.TracePublished:
				m.Sequence = e.Index
			case m != nil && e.Kind == protocol.TraceFired:
				m.Sequence = e.Lease // its ticket
			}
		}
	}
	for _, q := range w.queues {
		q.Trace = traces[q.Name]
		for _, e := range q.Trace {
			w.Reach("event " + string(e.Kind))
			if newer := jobwire.SupersededBy(e.Reason); newer != 0 && newer < e.Offset {
				w.Reach("redriven job whose original was replaced")
			}
		}
	}
	return nil
}

func (w *jobs) eventOf(address model.Address, e protocol.TraceEvent) model.Event {
	event := model.Event{Address: address, Kind: model.EventKind(e.Kind.String()), Sequence: e.Index,
		At: w.Since(time.Unix(0, int64(e.At))), Attempt: int(e.Attempt), Worker: e.Actor, Reason: e.Reason}
	if e.Until != 0 {
		event.Until = w.Since(time.Unix(0, int64(e.Until)))
	}
	return event
}

func (w *jobs) readWithdrawn(ctx context.Context, q *jobQueue) error {
	answer, _, err := w.askActivity(ctx, q)
	q.Withdrawn = &model.Withdrawn{Cancelled: int(answer.Cancelled), Replaced: int(answer.Superseded), Filtered: int(answer.Filtered)}
	return err
}

func (w *jobs) readStatuses(ctx context.Context, q *jobQueue) error {
	q.FinalStatus = map[int]model.Status{}
	rng := w.Rand("final statuses")
	for _, j := range w.sent {
		// A sample keeps the seed fast.
		if j.Outcome != model.Done || rng.IntN(3) > 0 {
			continue
		}
		var answer client.JobStatus
		call, err := w.Call(func() (err error) {
			answer, err = q.handle.Status(ctx, j.ack.Job())
			return err
		})
		if err != nil {
			return fmt.Errorf("status of job %d: %w", j.Number, err)
		}
		q.FinalStatus[j.Number] = statusOf(call, j.Number, answer)
	}
	return nil
}

// headerNumber returns the number in a header, or 0.
func headerNumber(r *client.Record, header string) uint64 {
	text, _ := r.Headers.Get(header)
	n, _ := strconv.ParseUint(string(text), 10, 64) // a wrong number fails the model's check
	return n
}

func originOf(letter *client.Record) model.Address {
	return model.Address{Partition: uint32(headerNumber(letter, "x-origin-partition")), Offset: headerNumber(letter, "x-origin-offset")}
}

func (w *jobs) readLetters(ctx context.Context, q *jobQueue) error {
	q.Letters = nil
	err := w.admin.ReadAll(ctx, q.letters, func(r *client.Record) {
		w.mu.Lock()
		defer w.mu.Unlock()
		_, intact := w.identify(r)
		q.Letters = append(q.Letters, model.Letter{Origin: originOf(r), Intact: intact, Attempts: int(headerNumber(r, "x-attempts"))})
	})
	if errors.Is(err, protocol.UnknownTopic) { // the first letter creates it
		return nil
	}
	return err
}

func (w *jobs) readOutputs(ctx context.Context, q *jobQueue) error {
	q.Outputs = nil
	if q.outputs == "" {
		return nil
	}
	return w.admin.ReadAll(ctx, q.outputs, func(r *client.Record) {
		var input model.Address
		_, err := fmt.Sscanf(string(r.Value), "%d@%d", &input.Partition, &input.Offset)
		w.Require(err == nil, "log/intact", "%s has the message %q", q.outputs, r.Value)
		q.Outputs = append(q.Outputs, input)
	})
}
