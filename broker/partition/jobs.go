package partition

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/storage"
)

// This file gives package jobs, which finds the status of single jobs, its access to the partition's queues. The
// interfaces jobs.Host, jobs.OpenedQueue and jobs.Locked describe the methods.

// jobHost implements jobs.Host.
type jobHost struct{ *Core }

func (p jobHost) OpenQueue(ctx context.Context, name string) (jobs.OpenedQueue, error) {
	opened := p.openQueue(ctx, named(name), toReport)
	return openedJobs{opened}, opened.err
}

func (p jobHost) OpenQueueAsItIs(name string) jobs.OpenedQueue {
	return openedJobs{p.openQueue(context.Background(), named(name), asItIs)}
}

// PositionOf returns the offset or ticket of the message that was published with that ID, if the partition still
// remembers the ID.
func (p jobHost) PositionOf(id string) (idstate.Position, bool) {
	st := p.lockState()
	defer st.Unlock()
	return st.ids.Table.Lookup([]byte(id))
}

// Relaying reports whether the messages of the transaction with that serial number are still on their way to their
// target partitions.
func (p jobHost) Relaying(serial uint64) bool {
	st := p.lockState()
	defer st.Unlock()
	return st.transactions.RelayQueue.Pending(serial)
}

func (p jobHost) Arrival(serial uint64) <-chan struct{} {
	return p.transactions.Arrival(serial)
}

func (p jobHost) HasDeadSteps() bool { return p.flows.HasDeadSteps.Load() }

func (p jobHost) LetterFate(ctx context.Context, topic string, d jobs.Death) (jobs.LetterFate, error) {
	return p.topic.LetterFate(ctx, topic, d)
}

// openedJobs implements jobs.OpenedQueue.
type openedJobs struct{ openedQueue }

func (o openedJobs) Name() string { return o.id.name }

// Lock locks the queue for a status lookup, which may search by message ID, so expired IDs are removed first. The
// caller unlocks the result.
func (o openedJobs) Lock() (jobs.Queue, error) {
	q, err := o.lock(o.part.openStateForIDs)
	if err != nil {
		return jobs.Queue{}, err
	}
	return jobQueue{q}.view(), nil
}

// With locks the queue, gives it the messages published since it was last used, and calls use with a view of it.
func (o openedJobs) With(use func(jobs.Queue)) error {
	q, err := o.lock(o.part.openState)
	if err != nil {
		return err
	}
	defer q.state.Unlock()
	q.extend(o.part.log.Visible().Offset)
	use(jobQueue{q}.view())
	return nil
}

// WithExpiry locks the queue for a call of use, after settling the job at offset if it has expired. It reads the job's
// expiry from the log before it takes the lock, and passes use the time that is left.
func (o openedJobs) WithExpiry(
	frames *storage.FrameReader, offset uint64, use func(jobs.Queue, time.Duration) error,
) error {
	p := o.part
	expiry := sweep{from: offset, to: offset + 1, expiries: true}
	expiry.runWith(frames, p.log, p.rt.Now())
	// Only this one job was examined, so the sweep must not count as covering the offsets before it.
	expiry.to = 0
	q, err := o.lock(p.openStateForIDs)
	if err != nil {
		return err
	}
	expiry.queue = &q.queueHandle
	appended, ready := uint64(0), false
	defer func() {
		q.state.unlock(q)
		if appended > 0 { // expired messages have freed their keys
			q.refresh(ready)
		}
	}()
	now := q.state.now
	// Without a worker, nothing else would notice that the job has expired, so settle it now if the log takes appends.
	if offset >= q.machine.Start() && q.state.probeAppend() == nil {
		q.applySweep(&expiry, now)
		if appended, ready, err = q.state.appendSettled(q); err != nil {
			return err
		}
	}
	left := jobs.Never
	if len(expiry.found) > 0 {
		left = 0
	} else if expiry.next != 0 {
		left = time.Duration(expiry.next - now)
	}
	return use(jobQueue{q}.view(), left)
}

// jobQueue implements jobs.Locked.
type jobQueue struct{ *queueState }

// view returns the parts of a locked queue that package jobs reads to find the status of a job.
func (q jobQueue) view() jobs.Queue {
	return jobs.Queue{Locked: q, Now: q.state.now, Source: q.source(), DeadLetter: q.spec.DeadLetter, TTL: q.ttl(),
		Machine: q.machine, Batches: q.flows.Batches, OutcomeIndex: &q.outcomeIndex, Progress: q.progress, Rewound: q.rewinds.began}
}

func (q jobQueue) Unlock()            { q.state.Unlock() }
func (q jobQueue) Extend(end uint64)  { q.extend(end) }
func (q jobQueue) MayHaveSteps() bool { return q.state.transactions.Used() }

func (q jobQueue) CancelledEarlier() []uint64 {
	return q.state.predecessors.named(q.spec.Name).cancelled
}

// Watch returns the queue's list of recent changes, for a client that waits for jobs to end. It also sets
// state.watched, without which changes of delayed messages are not reported to the queues.
func (q jobQueue) Watch() *jobs.Changes {
	q.state.watched = true
	return &q.changes
}

func (q jobQueue) PositionOf(id string) (idstate.Position, bool) {
	return q.state.ids.Table.Lookup([]byte(id))
}

// Ticket looks up a delayed message by its ticket. It returns the ticket's entry and whether it is still waiting, and
// the parts of the log that may have the record which published or cancelled it.
func (q jobQueue) Ticket(index uint64) (delaystate.Ticket, bool, []logindex.Range) {
	st := q.state
	t, _, waiting := st.delays.Get(index)
	return t, waiting, st.tickets.Find(index)
}
