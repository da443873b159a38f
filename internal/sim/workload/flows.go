package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/sim/model"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// Flows start in flowsTopic, and some continue in farTopic. Both have the queue flowQueue.
	flowsTopic, farTopic, flowQueue = "flows", "flows.far", "steps"
	// otherQueue is a second queue of flowsTopic, which must get only the first job of each flow.
	otherQueue = "bystander"

	// maxFlowJobs keeps a seed fast.
	maxFlowJobs = 250
)

// flows is chains and batches with large results, progress and their own limits on attempts.
type flows struct {
	*Env
	admin       *Process
	handle      *client.Queue
	maxAttempts int  // of the queues
	hasOther    bool // otherQueue exists
	forgets     bool // retention removes the first jobs of flows

	mu      sync.Mutex // guards what follows, and all jobs
	history model.Flows
	jobs    map[string]*plannedJob
	started []*startedFlow
	runs    int
	workers []*Process
}

// startedFlow is a flow whose first job was confirmed.
type startedFlow struct {
	*model.Flow
	job client.Job
}

// BatchBytes chooses broker.Options.BatchBytes: little more than the three nested batches that a flow can have.
func BatchBytes(c *Choices) int64 { return Pick[int64](c, "batch_bytes", 35, 0, 2200) }

func newFlows(e *Env) Workload { return &flows{Env: e, jobs: map[string]*plannedJob{}} }

// Start implements Workload.
func (w *flows) Start(ctx context.Context) (err error) {
	if w.HeldBefore("0.6.0") { // flows are refused
		return nil
	}
	if w.admin, err = w.Connect(ctx, "flow-operator"); err != nil {
		return err
	}
	if err := w.createQueues(ctx); err != nil {
		return err
	}
	if w.handle, err = w.admin.Queue(flowsTopic, flowQueue, client.NoCreate()); err != nil {
		return err
	}
	producer, err := w.admin.NewProducer(client.DeliveryTimeout(time.Minute))
	if err != nil {
		return err
	}
	w.startFlowWorkers()
	burst := Pick(w.Choices, "flows.bursts", 35, 1, 25) // a backlog of first jobs fills the limits
	w.Repeat("flow starts", 600*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		for i := 0; i < burst && ctx.Err() == nil; i++ {
			w.startFlow(ctx, rng, producer)
		}
	})
	operate := func(name string, percent int, pause time.Duration, step func(context.Context, *rand.Rand, *startedFlow)) {
		if !w.On(name, percent) {
			return
		}
		w.Repeat(name, pause, func(ctx context.Context, rng *rand.Rand) {
			ctx, cancel := context.WithTimeout(ctx, operatorPatience)
			defer cancel()
			if f := w.recentFlow(rng); f != nil {
				step(ctx, rng, f)
			}
		})
	}
	operate("flows.statuses", 80, 200*time.Millisecond, w.askFlow)
	operate("flows.cancels", 45, 1500*time.Millisecond, w.cancelFlow)
	operate("flows.purges", 10, 6*time.Second, w.purgeFlows)
	return nil
}

func (w *flows) createQueues(ctx context.Context) error {
	s := w.QueueSettings("flows." + flowQueue)
	s.Set("visibility", "2s")
	s.Set("backoff_min", "100ms")
	s.Set("backoff_max", "500ms")
	s.Set("max_attempts", "0")
	s.Maybe("max_attempts", 25, "2", "4")
	s.Maybe("lease_committed", 30, "yes")
	s.Maybe("strict_lanes", 20, "yes")
	s.Maybe("rate", 15, "60/s")
	s.Maybe("fair", 25, "yes")
	s.Maybe("key_in_flight", 25, "1", "2")
	w.maxAttempts = s.Get("max_attempts")
	w.forgets = w.On("flows.short_retention", 20)
	retains := w.forgets && s.Maybe("retain", 50, "yes")
	for _, topic := range []string{flowsTopic, farTopic} {
		settings := w.TopicSettings(topic)
		settings.Maybe("partitions", 70, "2", "3")
		settings.Maybe("max_backlog", 30, "2", "9")
		if w.forgets {
			settings.Set("retention", "2s")
			settings.Set("segment_age", "2s")
		}
		if w.forgets && !retains {
			settings.Set("retention_policy", "interest")
		}
		if err := settings.CreateTopic(ctx, w.admin); err != nil {
			return err
		}
		if _, err := w.admin.CreateSubscription(ctx, topic, protocol.SubscriptionSpec{Name: flowQueue, From: protocol.Start, Settings: s.List}, true); err != nil {
			return err
		}
	}
	if w.hasOther = w.On("flows.second_queue", 30); !w.hasOther {
		return nil
	}
	_, err := w.admin.CreateSubscription(ctx, flowsTopic, protocol.SubscriptionSpec{Name: otherQueue, From: protocol.Start}, true)
	return err
}

func (w *flows) startFlow(ctx context.Context, rng *rand.Rand, producer *client.Producer) {
	w.mu.Lock()
	if len(w.jobs) >= maxFlowJobs {
		w.mu.Unlock()
		return
	}
	first := w.plan(rng, fmt.Sprint(len(w.history.Flows)), planning{})
	f := &model.Flow{First: first.FlowJob}
	w.history.Flows = append(w.history.Flows, f)
	w.mu.Unlock()
	m := first.message(0, nil)
	m.Topic, m.ID = flowsTopic, first.Name
	ack, err := producer.Send(ctx, m)
	w.Note(w.admin.Name, "starts flow %s at %v, error %v", first.Name, ack, err)
	if err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.started = append(w.started, &startedFlow{f, ack.Job()})
	}
}

func (w *flows) recentFlow(rng *rand.Rand) *startedFlow {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.started) == 0 {
		return nil
	}
	return OneOf(rng, w.started[max(0, len(w.started)-3):]...)
}

func flowStatusOf(call model.Call, s client.JobStatus) model.FlowStatus {
	return model.FlowStatus{Call: call, State: model.State(s.State.String()), Attempts: s.Attempts, Result: digestOf(s.Result), Progress: s.Progress}
}

// observeFlow makes a request that answers with the status of a flow's current job.
func (w *flows) observeFlow(f *startedFlow, verb string, ask func() (client.JobStatus, error)) (model.FlowStatus, error) {
	var answer client.JobStatus
	call, err := w.Call(func() (err error) {
		answer, err = ask()
		return err
	})
	w.Note(w.admin.Name, "%s of flow %s: %v at %d@%d, %q, error %v", verb, f.First.Name, answer.State, answer.Partition, answer.Offset, answer.Progress, err)
	w.Require(w.forgets || !errors.Is(err, protocol.UnknownJob), "flow/status", "flow %s cannot be followed: %v", f.First.Name, err)
	s := flowStatusOf(call, answer)
	mayBeRemoved := w.forgets && (answer.ResultError != "" || answer.State == protocol.StateExpired || answer.State == protocol.StateSettled)
	if err == nil && !mayBeRemoved {
		w.Reach("flow " + answer.State.String())
		w.mu.Lock()
		defer w.mu.Unlock()
		f.Statuses = append(f.Statuses, s)
	}
	return s, err
}

// askFlow needs no error, because the history has it.
func (w *flows) askFlow(ctx context.Context, rng *rand.Rand, f *startedFlow) {
	switch rng.IntN(8) {
	case 0:
		_, _ = w.observeFlow(f, "wait", func() (client.JobStatus, error) { return w.handle.Wait(ctx, f.job) }) // the history has it
	case 1:
		drawn, err := w.handle.Flow(ctx, f.job, 100, 2)
		if err == nil {
			w.checkDrawing(f, drawn)
		}
	default:
		_, _ = w.observeFlow(f, "status", func() (client.JobStatus, error) { return w.handle.Status(ctx, f.job.Follow()) }) // likewise
	}
}

// checkDrawing requires that the steps of a flow are those that were planned.
func (w *flows) checkDrawing(f *startedFlow, drawn client.Flow) {
	planned := f.First
	for i, step := range drawn.Steps {
		unreadable := step.Type == "" && (w.forgets || !step.Status.Ended() || step.Status.Offset == client.NoOffset) // removed, or not visible yet
		if !w.Require(planned != nil && (step.Type == planned.Name || unreadable), "flow/status", "step %d of flow %s is %+v", i, f.First.Name, step) {
			return
		}
		planned = planned.Next
	}
}

// cancelFlow cancels a whole flow, or one part of the batch that its first job has returned.
func (w *flows) cancelFlow(ctx context.Context, rng *rand.Rand, f *startedFlow) {
	if len(f.First.Parts) > 0 && rng.IntN(2) == 0 {
		w.cancelPart(ctx, f, rng.IntN(len(f.First.Parts)))
		return
	}
	w.noteCancel(f.First)
	s, err := w.observeFlow(f, "cancel", func() (client.JobStatus, error) { return w.handle.Cancel(ctx, f.job) })
	if err == nil && s.State == model.StateCancelled {
		w.mu.Lock()
		defer w.mu.Unlock()
		f.Stopped = append(f.Stopped, s.Call)
	}
}

// noteCancel precedes a request, because a callback may see its effect before the answer arrives.
func (w *flows) noteCancel(j *model.FlowJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	j.Cancels = append(j.Cancels, model.Call{Start: w.Now(), End: model.Never})
}

func (w *flows) cancelPart(ctx context.Context, f *startedFlow, n int) {
	i := 0
	for part, err := range w.handle.Parts(ctx, f.job.OmitResult()) {
		if err == nil && i == n {
			w.noteCancel(f.First.Parts[n])
			s, err := w.handle.Cancel(ctx, client.JobAt(part.Partition, part.Offset))
			w.Note(w.admin.Name, "cancels part %s: %v, error %v", f.First.Parts[n].Name, s.State, err)
			return
		}
		i++
	}
}

func (w *flows) purgeFlows(ctx context.Context, _ *rand.Rand, _ *startedFlow) {
	w.mu.Lock()
	w.history.Purges = append(w.history.Purges, model.Call{Start: w.Now(), End: model.Never})
	w.mu.Unlock()
	n, err := w.admin.PurgeSubscription(ctx, flowsTopic, flowQueue)
	w.Note(w.admin.Name, "purges %d jobs, error %v", n, err)
}

// Drain implements Workload. A step may be on its way between two partitions, so the queues must stay empty for a while.
func (w *flows) Drain(ctx context.Context) error {
	if w.admin == nil {
		return nil
	}
	return Eventually(ctx, func() error {
		before, err := w.countSettled(ctx)
		if err != nil {
			return err
		}
		Sleep(ctx, 12*time.Second) // longer than an attempt of the relay
		after, err := w.countSettled(ctx)
		if err == nil && after != before {
			err = errors.New("flows are still running")
		}
		return err
	})
}

// countSettled counts the jobs of both topics, and fails unless all are settled.
func (w *flows) countSettled(ctx context.Context) (n uint64, err error) {
	for _, topic := range []string{flowsTopic, farTopic} {
		delayed, err := w.admin.ScheduleStats(ctx, topic)
		if err != nil {
			return 0, err
		}
		info, err := w.admin.DescribeSubscription(ctx, topic, flowQueue)
		c := info.Counts
		w.Require(c.Balanced(), "queue/counts", "the counters of %s do not add up: %+v", topic, c)
		if err != nil || delayed.Waiting+c.Ready+c.Leased+c.Retrying > 0 {
			return 0, errors.Join(err, fmt.Errorf("%s has %+v and %d delayed jobs", topic, c, delayed.Waiting))
		}
		n += c.Accepted
	}
	return n, nil
}

// Check implements Workload.
func (w *flows) Check(ctx context.Context) error {
	if w.admin == nil {
		return nil
	}
	if err := w.Drain(ctx); err != nil {
		return err
	}
	for i := 0; i < len(w.started) && !w.forgets && !w.Failed(); i++ {
		f := w.started[i]
		err := Eventually(ctx, func() error {
			s, err := w.observeFlow(f, "last status", func() (client.JobStatus, error) { return w.handle.Status(ctx, f.job.Follow()) })
			if f.Final = &s; errors.Is(err, protocol.UnknownJob) { // that is a violation already
				return nil
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Conditions = w.Conditions()
	w.Report(w.history.Check())
	return nil
}
