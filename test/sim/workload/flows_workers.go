package workload

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// bugReason is the error of a job that a bug has killed.
const bugReason = "bug"

// resultOf returns a text that differs for each run, and in each of its pages.
func resultOf(run, size int) string {
	var text strings.Builder
	for i := 0; text.Len() < size; i++ {
		text.WriteString(strconv.Itoa(run) + "/" + strconv.Itoa(i) + strings.Repeat(".", min(i, 200)))
	}
	return text.String()[:size]
}

func digestOf(result string) string {
	return fmt.Sprintf("%.12s, %d bytes, %08x", result, len(result), crc32.ChecksumIEEE([]byte(result)))
}

func (w *flows) startFlowWorkers() {
	type place struct{ topic, queue string }
	places := []place{{flowsTopic, flowQueue}, {flowsTopic, flowQueue}, {farTopic, flowQueue}}
	for _, topic := range []string{flowsTopic, farTopic} {
		if w.targetOf(topic).Undergoes(SecondQueue) {
			places = append(places, place{topic, otherQueue})
		}
	}
	w.workers = make([]*Process, len(places))
	for slot, at := range places {
		w.Go(func(ctx context.Context) {
			for life := 0; ctx.Err() == nil; life++ {
				w.runFlowWorker(ctx, slot, fmt.Sprintf("flow-%d.%d", slot, life), at.topic, at.queue)
			}
		})
	}
	if w.Fault("flows.worker_faults", 50) {
		w.Repeat("flow worker faults", 2*time.Second, func(_ context.Context, rng *rand.Rand) {
			w.mu.Lock()
			p := OneOf(rng, w.workers...)
			w.mu.Unlock()
			if p != nil {
				OneOf(rng, p.Kill, p.Disconnect, func() { p.Cut(3 * time.Second) })()
			}
		})
	}
}

// runFlowWorker returns when the process is killed.
func (w *flows) runFlowWorker(ctx context.Context, slot int, name, topic, queue string) {
	p, err := w.Connect(ctx, name)
	if err != nil {
		return
	}
	defer p.Exit()
	w.mu.Lock()
	w.workers[slot] = p
	w.mu.Unlock()
	for queue == otherQueue && Sleep(p.Alive, time.Second) { // the operator creates and deletes it
		if _, err := p.DescribeSubscription(p.Alive, topic, queue); err == nil {
			break
		}
	}
	q, err := p.Queue(topic, queue, client.NoCreate(), client.Holder(name))
	if err == nil {
		err = q.Work(p.Alive, Pick(w.Choices, "flows.concurrency", 45, 3, 1), func(_ context.Context, d *client.Delivery) error {
			if queue == flowQueue {
				return w.runStep(p, q, d)
			}
			w.noteBystander(d)
			return nil
		})
	}
	w.Require(p.Alive.Err() != nil || queue == otherQueue, "queue/worker", "%s gave up: %v", name, err)
	Sleep(ctx, 300*time.Millisecond)
}

// noteBystander records a job that otherQueue has got. A step from another topic rightly goes to all queues.
func (w *flows) noteBystander(d *client.Delivery) {
	j, _ := w.jobOf(&d.Record)
	parent, _ := d.Headers.Get(client.HeaderFlowParent)
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Read = true
	j.LeftItsQueue = strings.HasPrefix(string(parent), d.Topic+"/")
}

// runStep runs a job and ends it as planned. It ignores a lost lease.
func (w *flows) runStep(p *Process, q *client.Queue, d *client.Delivery) error {
	ctx := p.Alive
	j, r := w.beginRun(p, d)
	rng := w.Rand(fmt.Sprint("flow run ", r.Number))
	if rng.IntN(12) == 0 {
		w.reportProgress(ctx, q, d, r)
	}
	longest := Pick(w.Choices, "flows.job_time", 45, 100*time.Millisecond, 800*time.Millisecond) // slow jobs make others wait
	if j.Callback && !w.readParts(ctx, d, r) || !Sleep(ctx, OneOf(rng, 0, Between(rng, 0, longest))) {
		Sleep(ctx, 250*time.Millisecond)
		return client.Release(errSettlementFailed)
	}
	if w.hitsBug(j, r) {
		w.Note(p.Name, "run %d hits a bug", r.Number)
		return client.Dead(errors.New(bugReason))
	}
	err := w.endRun(p, d, j, r)
	switch {
	case errors.Is(err, protocol.BadRequest), errors.Is(err, protocol.TooLarge):
		w.locked(func() { j.Refusal = err.Error() })
		return client.Dead(err)
	case errors.Is(err, protocol.Throttled), errors.Is(err, protocol.Quota):
		return err // as an application would; it must cost no attempt
	}
	return client.Release(errSettlementFailed) // Work sends it only if the job is not settled
}

func (w *flows) beginRun(p *Process, d *client.Delivery) (*plannedJob, *model.FlowRun) {
	j, creator := w.jobOf(&d.Record)
	r := &model.FlowRun{Creator: creator, Place: d.String(), Copy: int(headerNumber(&d.Record, "x-redriven")),
		Attempt: d.Attempt, Stored: w.Since(d.Time()), Start: w.Now()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runs++
	r.Number = w.runs
	j.Runs = append(j.Runs, r)
	w.Note(p.Name, "run %d starts job %s with key %q at %v, copy %d, attempt %d", r.Number, j.Name, d.Key, d, r.Copy, d.Attempt)
	return j, r
}

// hitsBug decides and records whether a run kills its job.
func (w *flows) hitsBug(j *plannedJob, r *model.FlowRun) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	ownBug := j.hasBug && r.Copy == 0 && !w.bugFixed
	lacksPart := false
	for i, part := range r.Parts[:min(len(r.Parts), len(j.waitsFor))] {
		canReturn := part.KilledByBug && len(j.waitsFor[i].Cancels) == 0
		lacksPart = lacksPart || canReturn
	}
	r.HitBug = ownBug || lacksPart
	return r.HitBug
}

// endRun ends a job as planned, and records the outcome.
func (w *flows) endRun(p *Process, d *client.Delivery, j *plannedJob, r *model.FlowRun) error {
	result := resultOf(r.Number, j.resultBytes)
	ending := &model.Call{Start: w.Now(), End: model.Never}
	w.locked(func() { r.Ending, r.Result = ending, digestOf(result) })
	err := j.end(p.Alive, d, r.Number, result)
	w.Note(p.Name, "run %d ends job %s, error %v", r.Number, j.Name, err)
	if err == nil {
		w.countFeatures(d, j, r)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	ending.End, ending.Outcome = w.Now(), OutcomeOf(err)
	// After a lost connection, the lease may have ended through the first try of this request.
	if err != nil && !w.Conditions().Calm(ending.End) {
		ending.Outcome = model.Unknown
	}
	w.Reach("flow ending " + ending.Outcome.String())
	return err
}

// countFeatures counts the pairs of a job that was settled.
func (w *flows) countFeatures(d *client.Delivery, j *plannedJob, r *model.FlowRun) {
	isFirst := r.Creator == 0
	uses := map[Feature]bool{
		PlainJob:    isFirst && j.next == nil,
		KeyedJob:    d.Key != nil,
		JobWithID:   d.MessageID() != "",
		DelayedJob:  !isFirst && j.template.Delay > 0,
		Priority:    d.Lane != client.Normal,
		Retry:       d.Attempt > 1,
		DeadLetter:  j.Ending == model.Rejects,
		Chain:       j.Ending == model.Continues,
		Batch:       j.Ending == model.ReturnsBatch,
		LargeResult: j.resultBytes > protocol.MaxResult,
		Schedule:    cronHeader(&d.Record, "name") != "",
	}
	for feature, used := range uses {
		if used {
			w.targetOf(d.Topic).Used(feature)
		}
	}
}

func (j *plannedJob) end(ctx context.Context, d *client.Delivery, run int, result string) error {
	switch j.Ending {
	case model.Continues:
		if j.also != nil {
			return d.Then(ctx, j.also.message(run, d.Key), j.next.message(run, d.Key))
		}
		return d.Then(ctx, j.next.message(run, d.Key))
	case model.ReturnsBatch:
		var parts []client.Message
		for _, part := range j.parts {
			parts = append(parts, part.message(run, d.Key))
		}
		return d.Batch(ctx, parts, j.next.message(run, d.Key).AllowingFailedParts())
	case model.Rejects:
		return d.Dead(ctx, "rejected")
	case model.Fails:
		if d.Attempt > j.MaxAttempts { // the queue ignores the job's limit, which the model checks
			return d.Dead(ctx, "failed")
		}
		return d.Nack(ctx, "failed")
	}
	return d.AckWithResult(ctx, result)
}

// reportProgress reports twice, and requires that the status shows the second text unless something has failed.
// A new leader may show none, because only the former one had it. The balancer moves leaders without a fault.
func (w *flows) reportProgress(ctx context.Context, q *client.Queue, d *client.Delivery, r *model.FlowRun) {
	epoch := w.leaderEpochOf(d)
	var text string
	for step := range 2 {
		text = fmt.Sprintf("run %d, step %d", r.Number, step)
		w.mu.Lock()
		r.Progress = append(r.Progress, text)
		w.mu.Unlock()
		d.Progress(text)
		Sleep(ctx, 700*time.Millisecond)
	}
	s, err := q.Status(ctx, client.JobAt(d.Partition, d.Offset))
	if err == nil && s.State == protocol.StateLeased && w.Conditions().Calm(w.Now()) && w.Conditions().Slack < 100*time.Millisecond {
		w.Reach("progress shown")
		leftWithLeader := s.Progress == "" && w.leaderEpochOf(d) != epoch
		w.Require(s.Progress == text || leftWithLeader, "flow/progress", "%v shows %q, and not %q", d, s.Progress, text)
	}
}

// leaderEpochOf returns the epoch of the leader of a delivery's partition, or 0 if it is unknown.
func (w *flows) leaderEpochOf(d *client.Delivery) uint32 {
	if w.LeaderEpoch == nil || !w.Conditions().Calm(w.Now()) {
		return 0
	}
	return w.LeaderEpoch(d.Topic, d.Partition)
}

// readParts records what a callback sees, and reports whether it can go on.
func (w *flows) readParts(ctx context.Context, d *client.Delivery, r *model.FlowRun) bool {
	start := w.Now()
	var seen []model.FlowStatus
	for part, err := range d.Parts(ctx) {
		if err != nil {
			w.Note("callback", "run %d cannot read its parts: %v", r.Number, err)
			settings := w.settingsSoFar()
			mayBeGone := settings.RemovesJobs || settings.Forgets && !settings.Retain && r.Copy > 0
			return mayBeGone && errors.Is(err, protocol.UnknownJob)
		}
		status := flowStatusOf(model.Call{Start: start, End: w.Now(), Outcome: model.Done}, part)
		status.OfPart = true
		seen = append(seen, status)
		w.Reach("part " + part.State.String())
	}
	// Once another run or a cancellation has ended the callback, retention may remove the parts.
	if w.settingsSoFar().Forgets && d.Extend(ctx, 0) != nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	r.Parts, r.PartsRead = seen, true
	return true
}
