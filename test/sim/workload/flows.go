package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// Flows start in flowsTopic, and some continue in farTopic. Both have the queue flowQueue.
	flowsTopic, farTopic, flowQueue = "flows", "flows.far", "steps"
	// flowQueueChoices begins the choices of both queues, which therefore start with the same settings.
	flowQueueChoices = "flows.steps"

	// maxFlowJobs keeps a seed fast.
	maxFlowJobs = 250
)

// flows is the workload in which features meet. Plain jobs, transactions and a schedule start chains and batches in one
// queue, which can have any setting and undergo any action.
type flows struct {
	*Env
	admin     *Process
	handle    *client.Queue
	near, far *Target

	typed     bool // each job has a type of its own, so that latest replaces none
	redrives  bool // handlers have bugs, and an operator redrives their jobs
	scheduled bool
	filtered  bool // one of the queues may have a filter

	mu       sync.Mutex // guards what follows, and all jobs
	history  model.Flows
	jobs     map[string]*plannedJob
	started  []*startedFlow
	runs     int
	workers  []*Process
	bugFixed bool
}

// startedFlow is a flow whose first job was confirmed.
type startedFlow struct {
	*model.Flow
	job client.Job
}

func newFlows(e *Env) Workload { return &flows{Env: e, jobs: map[string]*plannedJob{}} }

func (w *flows) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// Start implements Workload.
func (w *flows) Start(ctx context.Context) (err error) {
	if w.admin, err = w.Connect(ctx, "flow-operator"); err != nil {
		return err
	}
	w.typed = w.On("flows.types", 30)
	w.redrives = w.On("flows.redrives", 45)
	if err := w.createTargets(ctx); err != nil {
		return err
	}
	w.filtered = w.near.mayFilter() || w.far.mayFilter()
	if w.handle, err = w.admin.Queue(flowsTopic, flowQueue, client.NoCreate()); err != nil {
		return err
	}
	w.startFlowWorkers()
	w.startFlowOperators()
	return w.startSources(ctx)
}

func (w *flows) createTargets(ctx context.Context) (err error) {
	if w.near, err = w.createTarget(ctx, flowsTopic); err != nil {
		return err
	}
	if w.far, err = w.createTarget(ctx, farTopic); err != nil {
		return err
	}
	strongest := ordinary
	if w.On("flows.lossy", 25) {
		strongest = lossy
	}
	return errors.Join(w.near.drawSettings(ctx, strongest), w.far.drawSettings(ctx, strongest))
}

func (w *flows) createTarget(ctx context.Context, name string) (*Target, error) {
	topic := w.TopicSettings(name)
	if err := topic.CreateTopic(ctx, w.admin); err != nil {
		return nil, err
	}
	queue := w.QueueSettings(flowQueueChoices)
	queue.Set("visibility", "2s")
	queue.Set("backoff_min", "100ms")
	queue.Set("backoff_max", "1s")
	queue.Set("max_attempts", "0")
	queue.MaybeFilter(25)
	spec := protocol.SubscriptionSpec{Name: flowQueue, From: protocol.Start, Settings: queue.List, Match: patternOf(queue.Filter)}
	_, err := w.admin.CreateSubscription(ctx, name, spec, true)
	t := NewTarget(w.admin, topic).WithQueue(flowQueue, queue)
	t.name = name // the two topics undergo different actions
	return t, err
}

func (w *flows) targetOf(topic string) *Target {
	if topic == farTopic {
		return w.far
	}
	return w.near
}

// settingsSoFar translates what the operator has done for the model.
func (w *flows) settingsSoFar() model.FlowSettings {
	s := model.FlowSettings{Retain: true}
	for _, t := range []*Target{w.near, w.far} {
		removesAny := t.Ever("retention_bytes", "cleanup") || len(t.Calls(Trims)) > 0
		retains := !t.Ever("retain") // it is on by default
		sparesJobs := retains || t.Always("retention_policy")
		weakDurability := slices.Min(t.Values("durability")) < int(protocol.LevelDurable)

		s.MaxAttempts = append(s.MaxAttempts, t.Values("max_attempts")...)
		s.Purges = append(s.Purges, t.Calls(Purges)...)
		s.Latest = s.Latest || t.Ever("latest") && !w.typed
		s.AnyLatest = s.AnyLatest || t.Ever("latest")
		s.NoGaps = s.NoGaps || t.Ever("ordered") && slices.Contains(t.Values("max_attempts"), 0)
		s.TTL = s.TTL || t.Ever("ttl")
		s.DeadExpired = s.DeadExpired || t.Ever("dead_expired")
		s.Compacted = s.Compacted || t.Ever("cleanup")
		s.Forgets = s.Forgets || removesAny || t.Ever("retention")
		s.RemovesJobs = s.RemovesJobs || removesAny || t.Ever("retention") && !sparesJobs
		s.Retain = s.Retain && retains && !removesAny
		s.Volatile = s.Volatile || weakDurability || t.Ever("replica_ack")
	}
	return s
}

// Drain implements Workload. The limits stay as they are.
func (w *flows) Drain(ctx context.Context) error {
	if err := errors.Join(w.near.Resume(ctx), w.far.Resume(ctx), w.stopSchedule(ctx)); err != nil {
		return err
	}
	if err := w.awaitIdle(ctx); err != nil || !w.redrives {
		return err
	}
	// One redrive after the fix must complete every flow.
	w.locked(func() { w.bugFixed = true })
	for _, topic := range []string{flowsTopic, farTopic} {
		if err := Eventually(ctx, func() error { return w.redriveAll(ctx, topic) }); err != nil {
			return err
		}
	}
	return w.awaitIdle(ctx)
}

// awaitIdle waits until the queues have been empty for a while, because a step may be on its way between two partitions.
func (w *flows) awaitIdle(ctx context.Context) error {
	return Eventually(ctx, func() error {
		before, err := w.countSettled(ctx)
		if err != nil {
			Sleep(ctx, time.Second)
			return err
		}
		Sleep(ctx, 12*time.Second) // longer than an attempt of the relay, and than a transaction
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
	if err := w.awaitIdle(ctx); err != nil {
		return err
	}
	for _, f := range w.started {
		err := Eventually(ctx, func() error {
			s, err := w.observeFlow(f, "last status", func() (client.JobStatus, error) { return w.handle.Status(ctx, f.job.Follow()) })
			f.Final = &s
			return unless(err, protocol.UnknownJob)
		})
		if err != nil {
			return err
		}
	}
	err := Eventually(ctx, func() error {
		return errors.Join(w.readLetters(ctx, flowsTopic), w.readLetters(ctx, farTopic), w.readStream(ctx, client.IncludeDeleted()))
	})
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.FlowSettings = w.settingsSoFar()
	w.history.Filters = w.near.filters()
	w.history.Conditions = w.Conditions()
	w.Report(w.history.Check())
	return nil
}
