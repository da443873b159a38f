package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the messages of the workload everyday, and the handler of its queues.

// jobKind is what a job makes its handlers do.
type jobKind string

// The kinds of jobs.
const (
	flakyJob    jobKind = "flaky"    // it fails once in each queue
	failingJob  jobKind = "failing"  // its publisher asks for more attempts
	rejectedJob jobKind = "rejected" // it becomes a dead letter at once
	hungJob     jobKind = "hung"     // it runs until its context ends

	plainJob     jobKind = "plain"
	delayedJob   jobKind = "delayed"
	chainJob     jobKind = "chain"     // it continues in its queue
	elsewhereJob jobKind = "elsewhere" // it continues in another topic
	batchJob     jobKind = "batch"
	emittingJob  jobKind = "emitting"
)

// buggyKinds are handled like plain jobs once the handlers are repaired. The broker may refuse an event.
var buggyKinds = []jobKind{flakyJob, failingJob, rejectedJob, hungJob, emittingJob}

// The values of the header that filters examine.
const (
	typeHeader     = "type"
	orderType      = "order"
	misspelledType = "ordre"
	eventType      = "shipped"
)

const (
	// everydayValue is large enough that the size of a topic tells how many messages it keeps.
	everydayValue = 2 << 10
	// everydayJobBytes adds the records of the queues about a job.
	everydayJobBytes = everydayValue + 512

	reminderDelay = 25 * 24 * time.Hour
	handlingTime  = 20 * time.Millisecond
)

var tenants = []string{"ann", "bob", "eve"}

var errHandlerBug = errors.New("the handler has a bug")

// everydayJob is a job, and what its clients know of it.
type everydayJob struct {
	*model.EverydayJob
	kind   jobKind
	handle client.Job        // if a publisher has sent it
	ranIn  map[*service]bool // true once it has succeeded there
}

func (w *everyday) chooseKinds() {
	for _, kind := range []jobKind{flakyJob, failingJob, rejectedJob, hungJob, delayedJob, chainJob, elsewhereJob, batchJob, emittingJob} {
		if w.On("everyday."+string(kind), 55) {
			w.kinds = append(w.kinds, kind)
		}
	}
}

// kindAmong returns the kind that a number selects from those of the candidates that the seed has, or plainJob.
func (w *everyday) kindAmong(n int, candidates ...jobKind) jobKind {
	candidates = slices.DeleteFunc(slices.Clone(candidates), func(kind jobKind) bool { return !slices.Contains(w.kinds, kind) })
	if len(candidates) == 0 {
		return plainJob
	}
	return candidates[n%len(candidates)]
}

// newJob adds a job to the history, with an unknown outcome.
func (w *everyday) newJob(kind jobKind, facts model.EverydayJob) *everydayJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	facts.Number = len(w.jobs)
	facts.Publish = model.Call{Start: w.Now(), End: model.Never}
	j := &everydayJob{EverydayJob: &facts, kind: kind, ranIn: map[*service]bool{}}
	w.jobs = append(w.jobs, j)
	w.history.Jobs = append(w.history.Jobs, j.EverydayJob)
	return j
}

// message returns the job without a key.
func (j *everydayJob) message(size int) client.Message {
	m := client.Message{Topic: j.Topic, Value: make([]byte, size)}
	copy(m.Value, fmt.Sprint(j.Number, " "))
	m.SetHeader(typeHeader, []byte(j.Type))
	return m
}

// jobOf returns the job that has a value.
func (w *everyday) jobOf(value []byte) (*everydayJob, error) {
	text, _, _ := strings.Cut(string(value[:min(len(value), 12)]), " ")
	number, err := strconv.Atoi(text)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.Require(err == nil && number < len(w.jobs), "publish/content", "nobody has published a message that begins with %q", text) {
		return nil, errHandlerBug
	}
	return w.jobs[number], nil
}

// publish sends a job without waiting. Only one goroutine publishes at a time, so the numbers are the order of each key.
func (w *everyday) publish(t *everydayTopic, kind jobKind, tenant string) {
	j := w.newJob(kind, model.EverydayJob{Topic: t.name, Tenant: tenant, Type: orderType, Delayed: kind == delayedJob})
	m := j.message(everydayValue)
	m.Key = []byte(tenant)
	switch kind {
	case delayedJob:
		m.Delay = reminderDelay
	case failingJob:
		m = m.WithMaxAttempts(3)
	}
	done := func(ack client.Ack, err error) { w.published(j, ack, err) }
	if err := w.producer.Async(m, done); err != nil {
		done(client.Ack{}, err)
	}
}

// publishKeyless sends a plain job to one partition, and waits for the answer.
func (w *everyday) publishKeyless(ctx context.Context, t *everydayTopic, partition uint32, size int) (*everydayJob, error) {
	j := w.newJob(plainJob, model.EverydayJob{Topic: t.name, Type: orderType})
	m := j.message(size)
	m.Partition = client.Partition(partition)
	ack, err := w.producer.Send(ctx, m)
	w.published(j, ack, err)
	return j, err
}

func (w *everyday) published(j *everydayJob, ack client.Ack, err error) {
	w.Note(w.shop.Name, "publishes %v (%s, of %q) at %s/%d@%d, error %v", j, j.kind, j.Tenant, j.Topic, ack.Partition, ack.Offset, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Publish.End, j.Publish.Outcome = w.Now(), workload.OutcomeOf(err)
	if err != nil {
		return
	}
	j.handle = ack.Job()
	if !ack.Scheduled() {
		j.Address = &model.Address{Partition: ack.Partition, Offset: ack.Offset}
	}
}

// flush waits until every publish has its answer, which the history has.
func (w *everyday) flush(ctx context.Context) error {
	if err := w.producer.Flush(ctx); err != nil {
		w.Note(w.shop.Name, "flushes, error %v", err)
	}
	return ctx.Err()
}

// handler returns the handler of one worker of a service.
func (w *everyday) handler(s *service, worker *workload.Process) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		j, err := w.jobOf(d.Value)
		if err != nil {
			return err
		}
		run := &model.EverydayRun{Job: j.EverydayJob, Key: string(d.Key)}
		run.Address = model.Address{Partition: d.Partition, Offset: d.Offset}
		kind := w.beginRun(s, j, run)
		result, err := w.perform(ctx, worker, s, d, j, kind)
		w.Note(worker.Name, "%v %v (%s) at %v, attempt %d since %.4f, error %v", result, j, kind, d, d.Attempt, run.From.Seconds(), err)
		w.record(func() {
			run.Until, run.Result = w.Now(), result
			j.ranIn[s] = j.ranIn[s] || result == model.RunSucceeded
		})
		return err
	}
}

// beginRun records a run, and returns the kind as which the job behaves in it.
func (w *everyday) beginRun(s *service, j *everydayJob, run *model.EverydayRun) jobKind {
	w.mu.Lock()
	defer w.mu.Unlock()
	run.Period = model.Period{From: w.Now(), Until: model.Never}
	s.Runs = append(s.Runs, run)
	succeeded, hasRun := j.ranIn[s]
	j.ranIn[s] = succeeded
	isRepaired := j.Number < w.repairedBelow && slices.Contains(buggyKinds, j.kind)
	if isRepaired || j.kind == flakyJob && hasRun {
		return plainJob
	}
	return j.kind
}

// perform does the work of a job, and returns the handler's verdict.
func (w *everyday) perform(
	ctx context.Context, worker *workload.Process, s *service, d *client.Delivery, j *everydayJob, kind jobKind,
) (model.RunResult, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(worker.Alive, cancel)()
	if kind == hungJob {
		<-ctx.Done()
	}
	if !workload.Sleep(ctx, handlingTime) {
		return model.RunAbandoned, context.Cause(ctx)
	}
	switch kind {
	case flakyJob, failingJob:
		return model.RunFailed, errHandlerBug
	case rejectedJob:
		return model.RunRejected, client.Dead(errHandlerBug)
	case chainJob, elsewhereJob, batchJob, emittingJob:
		if err := w.continueJob(ctx, s, d, j); err != nil {
			return model.RunAbandoned, err
		}
	}
	return model.RunSucceeded, nil
}

// continueJob acks a job together with its steps or its event.
func (w *everyday) continueJob(ctx context.Context, s *service, d *client.Delivery, j *everydayJob) (err error) {
	var returned []*everydayJob
	add := func(kind jobKind, facts model.EverydayJob) client.Message {
		facts.Tenant, facts.Parent, facts.From = j.Tenant, j.EverydayJob, s.EverydayQueue
		next := w.newJob(kind, facts)
		returned = append(returned, next)
		return next.message(everydayValue)
	}
	step := model.EverydayJob{Topic: j.Topic, Type: orderType}
	trouble := w.kindAmong(j.Number, hungJob, rejectedJob, flakyJob)
	switch j.kind {
	case chainJob:
		err = d.Then(ctx, add(trouble, step))
	case elsewhereJob:
		step.Topic = mailsTopic
		err = d.ThenIn(ctx, mailerQueue, add(plainJob, step))
	case batchJob:
		parts := []client.Message{add(plainJob, step), add(trouble, step)}
		step.Parts = []*model.EverydayJob{returned[0].EverydayJob, returned[1].EverydayJob}
		err = d.Batch(ctx, parts, add(plainJob, step))
	default:
		event := add(plainJob, model.EverydayJob{Topic: j.Topic, Type: eventType, IsEvent: true})
		event.Key = d.Key
		err = d.Emit(ctx, event)
	}
	w.Note(s.Name, "continues %v with %v, error %v", j, returned, err)
	w.record(func() {
		for _, next := range returned {
			next.Publish.End, next.Publish.Outcome = w.Now(), workload.OutcomeOf(err)
		}
	})
	return err
}
