package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	apijobs "github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// startOperators starts the clients that inspect and change the jobs of a queue.
func (w *jobs) startOperators(q *jobQueue) {
	maybe := func(name string, percent int, pause time.Duration, step func(context.Context, *rand.Rand, *jobQueue)) {
		w.operate(q.Name+"."+name, percent, pause, func(ctx context.Context, rng *rand.Rand) { step(ctx, rng, q) })
	}
	w.Repeat(q.Name+".diagnoses", time.Second, func(ctx context.Context, _ *rand.Rand) {
		_ = w.diagnose(ctx, q) // the model judges the answer
	})
	maybe("statuses", 50, 300*time.Millisecond, w.askStatus)
	maybe("waits", 40, 500*time.Millisecond, w.waitForJob)
	maybe("handles", 60, 400*time.Millisecond, w.followSaved)
	maybe("actions", 30, 400*time.Millisecond, w.actOnJob)
	q.target.Operate(Pauses, Purges, FilterChanges)
	maybe("listings", 30, time.Second, w.list)
	maybe("cancels", 45, 400*time.Millisecond, w.cancel)
	if q != w.queues[0] {
		return
	}
	maybe("delay_changes", 50, 500*time.Millisecond, w.changeDelay)
	if q.DeadLetters && w.On("redrives", 25) {
		w.Repeat("redrives", 4*time.Second, func(ctx context.Context, rng *rand.Rand) { w.redrive(ctx, rng, q) })
	}
	if p, err := w.admin.NewProducer(); w.Require(err == nil, "client", "new producer: %v", err) {
		maybe("repeats", 60, 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand, _ *jobQueue) { w.repeatID(ctx, rng, p) })
	}
}

func anyJob(*sentJob) bool { return true }

// handleOf names a job by its position, or sometimes by its ID.
func handleOf(rng *rand.Rand, j *sentJob) client.Job {
	if j.message.ID != "" && rng.IntN(2) == 0 {
		return client.JobWithID(j.message.ID)
	}
	return j.ack.Job()
}

// observe makes a request that answers with a status, and records that.
func (w *jobs) observe(q *jobQueue, verb string, j *sentJob, ask func() (client.JobStatus, error)) (model.Status, error) {
	var answer client.JobStatus
	call, err := w.Call(func() (err error) {
		answer, err = ask()
		return err
	})
	w.Note("operator", "%s of job %d in %s: %v, error %v", verb, j.Number, q.Name, answer.State, err)
	w.Require(!errors.Is(err, protocol.UnknownJob), "queue/status", "queue %s does not know job %d, which was confirmed: %v", q.Name, j.Number, err)
	return statusOf(call, j.Number, answer), err
}

func statusOf(call model.Call, number int, s client.JobStatus) model.Status {
	return model.Status{Call: call, Number: number, State: model.State(s.State.String()), Attempts: s.Attempts, Result: s.Result, SupersededBy: s.SupersededBy,
		Address: model.Address{Partition: s.Partition, Offset: s.Offset}, HasOffset: s.Offset != client.NoOffset, Filtered: s.Filtered}
}

func (w *jobs) recordStatus(q *jobQueue, s model.Status) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Outcome == model.Done {
		q.Statuses = append(q.Statuses, s)
	}
}

func (w *jobs) recordAction(q *jobQueue, a *model.Action) {
	w.Reach(string(a.Kind) + " " + a.Outcome.String())
	w.mu.Lock()
	defer w.mu.Unlock()
	q.Actions = append(q.Actions, a)
}

func (w *jobs) askStatus(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	if j := w.recentJob(rng, anyJob); j != nil {
		s, _ := w.observe(q, "status", j, func() (client.JobStatus, error) { return q.handle.Status(ctx, handleOf(rng, j)) })
		w.recordStatus(q, s)
	}
}

func (w *jobs) waitForJob(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	if j := w.recentJob(rng, anyJob); j != nil {
		s, _ := w.observe(q, "wait", j, func() (client.JobStatus, error) { return q.handle.Wait(ctx, handleOf(rng, j)) })
		s.Waited, s.Follows = true, allMoves
		w.recordStatus(q, s)
	}
}

func (w *jobs) cancel(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	j := w.recentJob(rng, anyJob)
	if j == nil {
		return
	}
	s, _ := w.observe(q, "cancel", j, func() (client.JobStatus, error) { return q.handle.Cancel(ctx, handleOf(rng, j)) })
	s.Follows = model.Moves{Redrives: true}
	w.recordStatus(q, s)
	a := &model.Action{Call: s.Call, Kind: model.Cancel, Number: j.Number}
	switch {
	case s.Outcome != model.Done: // cancelling takes several requests, and a later one may have failed
		a.Outcome = model.Unknown
	case s.State != model.StateCancelled:
		a.Outcome = model.Refused
	}
	w.recordAction(q, a)
}

// actOnJob retries, dead-letters or purges one job.
func (w *jobs) actOnJob(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	j := w.recentJob(rng, func(j *sentJob) bool { return !j.ack.Scheduled() })
	if j == nil {
		return
	}
	opcodes := map[model.ActionKind]protocol.Opcode{model.Retry: protocol.OpMessageRetry, model.Reject: protocol.OpMessageDead, model.Purge: protocol.OpMessagePurge}
	a := &model.Action{Kind: OneOf(rng, model.Retry, model.Retry, model.Reject, model.Purge), Number: j.Number}
	address := protocol.Address{Topic: jobsTopic, Partition: j.ack.Partition, Offset: j.ack.Offset}
	var results []apijobs.Result
	var err error
	a.Call, err = w.Call(func() (err error) {
		results, err = apijobs.Act(ctx, w.admin.Client, opcodes[a.Kind], jobsTopic, q.Name, []protocol.Address{address})
		return err
	})
	w.Note("operator", "%s job %d in %s: %v, error %v", a.Kind, j.Number, q.Name, results, err)
	if err == nil && results[0].Outcome != apijobs.Done {
		a.Outcome = w.notFound(a.Call)
	}
	w.recordAction(q, a)
}

// notFound returns the outcome of a request that found nothing to change. After a fault, it may have been a repeat of
// one that took effect.
func (w *jobs) notFound(call model.Call) model.Outcome {
	if w.Conditions().Calm(call.End) {
		return model.Refused
	}
	return model.Unknown
}

// changeDelay cancels, moves or releases a delayed job. Each job gets one such request.
func (w *jobs) changeDelay(ctx context.Context, rng *rand.Rand, _ *jobQueue) {
	j := w.recentJob(rng, func(j *sentJob) bool { return j.ack.Scheduled() && j.Change == nil })
	if j == nil {
		return
	}
	now := w.Now()
	change := &model.DelayChange{Due: OneOf(rng, model.Never, now, now+Between(rng, time.Millisecond, 3*time.Second))}
	waiting := false
	var err error
	change.Call, err = w.Call(func() (err error) {
		switch change.Due {
		case model.Never:
			waiting, err = w.admin.CancelScheduled(ctx, jobsTopic, j.ack.Partition, j.ack.Ticket)
		case now:
			waiting, err = w.admin.FireScheduled(ctx, jobsTopic, j.ack.Partition, j.ack.Ticket)
		default:
			waiting, err = w.admin.MoveScheduled(ctx, jobsTopic, j.ack.Partition, j.ack.Ticket, w.Time(change.Due))
		}
		return err
	})
	w.Note("operator", "makes job %d due at %v: %v, error %v", j.Number, change.Due, waiting, err)
	if err == nil && !waiting {
		change.Outcome = model.Refused
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Change = change
}

// list reads the counters, and the unsettled jobs of a partition.
func (w *jobs) list(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	if _, err := w.counts(ctx, q); err != nil {
		return
	}
	partition := uint32(rng.IntN(w.settings.Get("partitions")))
	var offsets []uint64
	for item, err := range w.admin.Peek(ctx, jobsTopic, partition, q.Name, protocol.StateAny, 0) {
		if err != nil {
			return
		}
		offsets = append(offsets, item.Offset)
	}
	w.Require(slices.IsSorted(offsets), "queue/peek", "queue %s lists %v", q.Name, offsets)
}

// redrive returns a few dead letters to their queue.
func (w *jobs) redrive(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var done model.Redrive
	changeFilter := w.filterRace(ctx, rng, q)
	confirm := func(letter *client.Record) (bool, error) {
		changeFilter()
		done.Jobs = append(done.Jobs, w.noteLetter(letter))
		return true, nil
	}
	var stats client.RedriveStats
	var err error
	done.Call, err = w.Call(func() (err error) {
		stats, err = w.admin.Redrive(ctx, q.letters, client.RedriveOptions{Limit: 5, Confirm: confirm})
		return err
	})
	w.Note("operator", "redrives %d letters, error %v", stats.Redriven, err)
	if err == nil && stats.Redriven == uint64(len(done.Jobs)) {
		w.mu.Lock()
		defer w.mu.Unlock()
		q.Redrives = append(q.Redrives, done)
	}
}
