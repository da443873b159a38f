package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/sim/model"
	"github.com/millrace-mq/millrace/protocol"
)

// plannedJob is a job of a flow, with what its handler does. A flow is planned before its first job is published.
type plannedJob struct {
	*model.FlowJob
	next  *plannedJob
	parts []*plannedJob

	template    client.Message // without its value
	ownAttempts uint16
	keepsKey    bool // it has the key of the job that returns it
	readsParts  bool
	resultBytes int
}

// planning is the place of a job in its flow.
type planning struct {
	depth            int
	inBatch          bool // it is a part, or continues one
	far              bool // it is in farTopic
	isPart, callback bool
}

// plan plans a job and those that it leads to. mu is held.
func (w *flows) plan(rng *rand.Rand, name string, at planning) *plannedJob {
	j := &plannedJob{FlowJob: &model.FlowJob{Name: name}, readsParts: at.callback}
	w.jobs[name] = j
	at.far = w.planMessage(rng, j, at)
	onward := planning{depth: at.depth + 1, inBatch: at.inBatch, far: at.far}
	roll := rng.IntN(100)
	mayGoOn := at.depth < 5 && (!at.inBatch || rng.IntN(3) == 0)
	switch {
	case mayGoOn && roll < 40:
		j.Ending, j.next = model.Continues, w.plan(rng, name+".next", onward)
	case mayGoOn && roll < 75 && at.depth < 3:
		j.Ending = model.ReturnsBatch
		for i := range OneOf(rng, 0, 1, 2, 3, 6) {
			part := w.plan(rng, fmt.Sprint(name, ".part", i), planning{depth: at.depth + 1, inBatch: true, far: at.far, isPart: true})
			j.parts, j.Parts = append(j.parts, part), append(j.Parts, part.FlowJob)
		}
		onward.callback = true
		j.next = w.plan(rng, name+".callback", onward)
	case roll >= 94:
		j.Ending = model.Rejects
	case roll >= 88:
		j.Ending, j.ownAttempts = model.Fails, OneOf[uint16](rng, 1, 3, 5)
	case rng.IntN(60) == 0:
		j.resultBytes = client.MaxResultBytes
	default:
		j.resultBytes = OneOf(rng, 20, 20, 20, protocol.MaxResult, protocol.MaxResult+1, 5_000, 70_000)
	}
	if j.next != nil {
		j.Next = j.next.FlowJob
	}
	j.MaxAttempts = cmp.Or(int(j.ownAttempts), w.maxAttempts)
	return j
}

// planMessage chooses among the options that a job may have in its place, and reports whether it is in farTopic.
func (w *flows) planMessage(rng *rand.Rand, j *plannedJob, at planning) (far bool) {
	m := &j.template
	m.Lane = OneOf(rng, client.Normal, client.Normal, client.High, client.Low)
	j.keepsKey = rng.IntN(2) == 0
	if at.isPart && rng.IntN(15) == 0 {
		m.TTL, j.MayExpire = Between(rng, time.Millisecond, 200*time.Millisecond), true
	}
	if at.inBatch || at.callback {
		return at.far
	}
	switch roll := rng.IntN(10); {
	case roll < 3:
		m.Key = fmt.Append(nil, "key", rng.IntN(5))
	case roll < 5 && at.depth > 0 && !(at.far && w.hasOther): // otherQueue would get a step from farTopic
		m.Topic, j.keepsKey = farTopic, false
		if at.far { // so that the topics feed each other
			m.Topic = flowsTopic
		}
		return !at.far
	case roll < 6 && (!w.hasOther || at.far):
		m.Delay = Between(rng, 10*time.Millisecond, time.Second)
	}
	return at.far
}

// message returns the job as a run returns it, whose own job has a key or nil.
func (j *plannedJob) message(creator int, key []byte) client.Message {
	m := j.template
	if m.Key == nil && j.keepsKey {
		m.Key = key
	}
	m.Value = fmt.Append(nil, j.Name, " ", creator)
	m.SetHeader(client.HeaderJobType, []byte(j.Name))
	return m.WithMaxAttempts(j.ownAttempts)
}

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
	if w.hasOther {
		places = append(places, place{flowsTopic, otherQueue})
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
	q, err := p.Queue(topic, queue, client.NoCreate(), client.Holder(name))
	if err == nil {
		err = q.Work(p.Alive, 3, func(_ context.Context, d *client.Delivery) error {
			if queue == flowQueue {
				return w.runStep(p, q, d)
			}
			_, isStep := d.Headers.Get(client.HeaderFlowParent)
			w.Require(!isStep, "flow/queue", "queue %s got %q, a step of another queue", queue, d.Value)
			return nil
		})
	}
	w.Require(p.Alive.Err() != nil, "queue/worker", "%s gave up: %v", name, err)
	Sleep(ctx, 300*time.Millisecond)
}

// runStep runs a job and ends it as planned. It ignores a lost lease.
func (w *flows) runStep(p *Process, q *client.Queue, d *client.Delivery) error {
	ctx := p.Alive
	name, creator, _ := strings.Cut(string(d.Value), " ")
	r := &model.FlowRun{Place: d.String(), Attempt: d.Attempt, Start: w.Now()}
	r.Creator, _ = strconv.Atoi(creator) // the model refuses a wrong one
	w.mu.Lock()
	j := w.jobs[name]
	w.runs++
	r.Number, j.Runs = w.runs, append(j.Runs, r)
	w.mu.Unlock()
	w.Note(p.Name, "run %d starts job %s at %v, attempt %d", r.Number, name, d, d.Attempt)

	rng := w.Rand(fmt.Sprint("flow run ", r.Number))
	if rng.IntN(12) == 0 {
		w.reportProgress(ctx, q, d, r)
	}
	if j.readsParts && !w.readParts(ctx, d, r) || !Sleep(ctx, OneOf(rng, 0, 0, Between(rng, 0, 200*time.Millisecond))) {
		Sleep(ctx, 250*time.Millisecond)
		return client.Release(errSettlementFailed)
	}
	result := resultOf(r.Number, j.resultBytes)
	ending := &model.Call{Start: w.Now(), End: model.Never}
	w.mu.Lock()
	r.Ending, r.Result = ending, digestOf(result)
	w.mu.Unlock()
	err := j.end(ctx, d, r.Number, result)
	w.Note(p.Name, "run %d ends job %s, error %v", r.Number, name, err)
	w.Require(!errors.Is(err, protocol.BadRequest) && !errors.Is(err, protocol.TooLarge), "flow/refused", "job %s could not end: %v", name, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	ending.End, ending.Outcome = w.Now(), OutcomeOf(err)
	// After a lost connection, the lease may have ended through the first try of this request.
	if err != nil && !w.Conditions().Calm(ending.End) {
		ending.Outcome = model.Unknown
	}
	w.Reach("flow ending " + ending.Outcome.String())
	return client.Release(errSettlementFailed) // Work sends it only if the job is not settled
}

func (j *plannedJob) end(ctx context.Context, d *client.Delivery, run int, result string) error {
	switch j.Ending {
	case model.Continues:
		return d.Then(ctx, j.next.message(run, d.Key))
	case model.ReturnsBatch:
		var parts []client.Message
		for _, part := range j.parts {
			parts = append(parts, part.message(run, d.Key))
		}
		return d.Batch(ctx, parts, j.next.message(run, d.Key))
	case model.Rejects:
		return d.Dead(ctx, "rejected")
	case model.Fails:
		return d.Nack(ctx, "failed")
	}
	return d.AckWithResult(ctx, result)
}

// reportProgress reports twice, and requires that the status shows the second text unless something has failed.
func (w *flows) reportProgress(ctx context.Context, q *client.Queue, d *client.Delivery, r *model.FlowRun) {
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
		w.Require(s.Progress == text, "flow/progress", "%v shows %q, and not %q", d, s.Progress, text)
	}
}

// readParts records what a callback sees, and reports whether it could read all of it.
func (w *flows) readParts(ctx context.Context, d *client.Delivery, r *model.FlowRun) bool {
	start := w.Now()
	var seen []model.FlowStatus
	for part, err := range d.Parts(ctx) {
		if err != nil {
			w.Note("callback", "run %d cannot read its parts: %v", r.Number, err)
			return false
		}
		seen = append(seen, flowStatusOf(model.Call{Start: start, End: w.Now(), Outcome: model.Done}, part))
		w.Reach("part " + part.State.String())
	}
	// Once another run or a cancellation has ended the callback, retention may remove the parts.
	if w.forgets && d.Extend(ctx, 0) != nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	r.Parts, r.PartsRead = seen, true
	return true
}
