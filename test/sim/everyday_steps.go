package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the program of the workload everyday, and the steps that publishers and operators take in it.

// programLength is how many steps a seed draws. It skips those that it has turned off, so the others stay as they are.
const programLength = 40

// stepsPerTopic is how many steps follow each other, on average, before the program chooses a topic again. Faults need
// several steps on the same one.
const stepsPerTopic = 12

// everydayStep is something that a user does.
type everydayStep struct {
	name    string
	percent int // of the seeds
	weight  int // among the steps of a program
	take    func(context.Context, *rand.Rand) error
}

// stepsOn returns the steps that concern a topic.
func (w *everyday) stepsOn(t *everydayTopic) []everydayStep {
	topic := []*everydayTopic{t}
	services := slices.DeleteFunc(slices.Clone(w.services), func(s *service) bool { return s.Topic != t.name })
	groups := slices.DeleteFunc(slices.Clone(w.groups), func(g *everydayGroup) bool { return g.Topic != t.name })
	return []everydayStep{
		{"burst", 100, 9, onOneOf(topic, w.publishBurst)},
		{"traffic", 40, 1, w.publishSteadily},
		{"read", 60, 2, onOneOf(topic, w.readOn)},
		{"growth", 40, 2, onOneOf(topic, w.addPartition)},
		{"absence", 75, 2, w.beAbsentSometimes},
		{"node_restart", 30, 1, w.restartNode},

		{"worker_stop", 50, 2, onOneOf(services, w.leaveQueueIdle)},
		{"worker_start", 80, 3, onOneOf(services, w.restartWorker)},
		{"release", 60, 2, onOneOf(services, w.releaseRightFilter)},
		{"misspelled_release", 45, 2, onOneOf(services, w.releaseWrongFilter)},
		{"publisher_start", 30, 1, onExistingQueue(services, w.restartPublisher)},
		{"tuning", 30, 1, onExistingQueue(services, w.tune)},
		{"cancel", 60, 4, onExistingQueue(services, w.cancel)},
		{"purge", 30, 1, onExistingQueue(services, w.purge)},
		{"queue_removal", 25, 1, onExistingQueue(services, w.removeQueue)},
		{"rewind", 30, 1, onExistingQueue(services, w.rewind)},
		{"redrive", 50, 2, onExistingQueue(services, w.repairAndRedrive)},

		{"member_stop", 70, 2, onOneOf(groups, w.leaveGroupIdle)},
		{"member_start", 60, 1, onOneOf(groups, w.resumeGroup)},
	}
}

// onOneOf returns a step that acts on a random one of some things, if there are any.
func onOneOf[T any](things []T, act func(context.Context, T, *rand.Rand) error) func(context.Context, *rand.Rand) error {
	return func(ctx context.Context, rng *rand.Rand) error {
		if len(things) == 0 {
			return nil
		}
		return act(ctx, workload.OneOf(rng, things...), rng)
	}
}

// onExistingQueue is onOneOf for an action that is skipped while the service's queue is removed.
func onExistingQueue(services []*service, act func(context.Context, *service, *rand.Rand) error) func(context.Context, *rand.Rand) error {
	return onOneOf(services, func(ctx context.Context, s *service, rng *rand.Rand) error {
		if !s.exists {
			return nil
		}
		return act(ctx, s, rng)
	})
}

func (w *everyday) runProgram() error {
	topic := w.topics[0]
	for n := range programLength {
		rng := w.Rand(fmt.Sprint("everyday step ", n))
		if rng.IntN(stepsPerTopic) == 0 {
			topic = workload.OneOf(rng, w.topics...)
		}
		var urn []everydayStep
		for _, step := range w.stepsOn(topic) {
			urn = append(urn, slices.Repeat([]everydayStep{step}, step.weight)...)
		}
		step := workload.OneOf(rng, urn...)
		if !w.On("everyday."+step.name, step.percent) {
			continue
		}
		if err := w.take(step, rng); err != nil {
			return err
		}
		w.cluster.pass(workload.Between(rng, 0, workload.OneOf(rng, 100*time.Millisecond, 5*time.Second)))
	}
	return nil
}

// take is History.Phase for a step after which the program goes on, even if it has broken a rule.
func (w *everyday) take(step everydayStep, rng *rand.Rand) error {
	w.Note("simulation", "step %s", step.name)
	w.Reach("everyday " + step.name)
	ctx, cancel := context.WithTimeout(context.Background(), workload.Patience)
	defer cancel()
	if err := step.take(ctx, rng); err != nil {
		return fmt.Errorf("step %s: %w", step.name, err)
	}
	return nil
}

// specialKind returns a kind of job that the seed publishes to a topic.
func (w *everyday) specialKind(t *everydayTopic, rng *rand.Rand) jobKind {
	kind := w.kindAmong(rng.IntN(1<<16), w.kinds...)
	if kind == elsewhereJob && t.name == mailsTopic {
		return plainJob
	}
	return kind
}

// publishBurst publishes plain jobs and a few special ones, or a tenant's import of one kind.
func (w *everyday) publishBurst(ctx context.Context, t *everydayTopic, rng *rand.Rand) error {
	w.chooseDiskSpeed(rng)
	usual, senders := plainJob, tenants
	if rng.IntN(4) == 0 {
		senders = tenants[:1]
		if t.name == ordersTopic && rng.IntN(2) == 0 {
			usual = w.kindAmong(0, elsewhereJob)
		}
	}
	size := workload.OneOf(rng, 3, 30, 60)
	special := []int{rng.IntN(size), rng.IntN(2 * size)}
	gap := workload.OneOf(rng, time.Millisecond, 30*time.Millisecond)
	for i := range size {
		kind := usual
		if slices.Contains(special, i) {
			kind = w.specialKind(t, rng)
		}
		w.publish(t, kind, workload.OneOf(rng, senders...))
		w.cluster.pass(gap)
	}
	return w.flush(ctx)
}

// publishSteadily keeps one topic busy, often with jobs that a bug makes its workers reject, while the other gets a few.
func (w *everyday) publishSteadily(ctx context.Context, rng *rand.Rand) error {
	const (
		messages = 170
		gap      = 120 * time.Millisecond
		rareEach = 15
	)
	w.chooseDiskSpeed(rng)
	busy := rng.IntN(len(w.topics))
	quiet := w.topics[(busy+1)%len(w.topics)]
	usual := workload.OneOf(rng, plainJob, w.kindAmong(0, rejectedJob), w.kindAmong(0, rejectedJob))
	began := w.Now()
	for i := range messages {
		w.publish(w.topics[busy], usual, workload.OneOf(rng, tenants...))
		if i%rareEach == 0 {
			w.publish(quiet, workload.OneOf(rng, usual, plainJob), workload.OneOf(rng, tenants...))
		}
		w.cluster.pass(gap)
	}
	watched := model.Period{From: began, Until: w.Now()}
	letters, err := w.readLetters(ctx, began)
	if err != nil {
		return err
	}
	w.judge(func(h *model.Everyday) model.Verdict { return h.CheckLetters(watched, letters) })
	return w.flush(ctx)
}

func (w *everyday) addPartition(ctx context.Context, t *everydayTopic, _ *rand.Rand) error {
	return unlessRefused(w.grow(ctx, t, w.shop.AlterTopic))
}

// growIdleTopic requires that a topic can gain a partition once all work that is due has been finished. The
// operator may have to confirm that.
func (w *everyday) growIdleTopic(ctx context.Context, rng *rand.Rand) error {
	t := workload.OneOf(rng, w.topics...)
	err := w.grow(ctx, t, w.shop.AlterTopic)
	if workload.OutcomeOf(err) == model.Refused {
		err = w.grow(ctx, t, w.shop.AlterTopicAllowingReorder)
	}
	w.Require(workload.OutcomeOf(err) != model.Refused, "key/movable", "%s cannot gain a partition although all its readers are idle: %v", t.name, err)
	return unlessRefused(err)
}

// topicChange is a request that changes the settings of a topic.
type topicChange func(ctx context.Context, topic string, settings protocol.TopicSettings) (protocol.TopicInfo, error)

// grow adds a partition as the manual says: the publisher pauses before and after it.
func (w *everyday) grow(ctx context.Context, t *everydayTopic, alter topicChange) error {
	const pause = 6 * time.Second
	settings, err := client.TopicSettings(client.TopicPartitions(int(t.partitions) + 1))
	if err != nil {
		return err
	}
	w.cluster.pass(pause)
	_, err = alter(ctx, t.name, settings)
	w.Note(w.shop.Name, "adds the partition %s/%d, error %v", t.name, t.partitions, err)
	if err != nil {
		return err
	}
	t.partitions++
	w.cluster.pass(pause)
	return nil
}

func (w *everyday) leaveQueueIdle(_ context.Context, s *service, _ *rand.Rand) error {
	w.stopWorker(s)
	return nil
}

func (w *everyday) releaseRightFilter(ctx context.Context, s *service, _ *rand.Rand) error {
	return w.release(ctx, s, orderType)
}

func (w *everyday) releaseWrongFilter(ctx context.Context, s *service, _ *rand.Rand) error {
	return w.release(ctx, s, misspelledType)
}

// tune changes a setting by hand that the service's code does not name.
func (w *everyday) tune(ctx context.Context, s *service, _ *rand.Rand) error {
	shorterBackoff := protocol.Setting{ID: protocol.SettingBackoffMax, Value: 5000}
	_, err := w.shop.AlterSubscription(ctx, s.Topic, protocol.SubscriptionSpec{Name: s.Name, Settings: []protocol.Setting{shorterBackoff}})
	w.Note(w.shop.Name, "sets backoff_max of %v, error %v", s, err)
	return err
}

// cancel cancels a job that a queue has not finished.
func (w *everyday) cancel(ctx context.Context, s *service, rng *rand.Rand) error {
	candidates := w.cancellable(s)
	if len(candidates) == 0 {
		return nil
	}
	j := workload.OneOf(rng, candidates...)
	var status client.JobStatus
	call, err := w.Call(func() (err error) {
		status, err = w.queue(s).Cancel(ctx, j.handle)
		return err
	})
	w.Note(w.shop.Name, "cancels %v (%s) in %v: %v, error %v", j, j.kind, s, status.State, err)
	c := model.EverydayCancellation{Call: call, Job: j.EverydayJob}
	c.Confirmed = err == nil && status.State == protocol.StateCancelled && !status.Chained && !status.Continued
	if errors.Is(err, protocol.BadRequest) {
		c.Objection = err.Error()
	}
	w.record(func() { s.Cancellations = append(s.Cancellations, c) })
	return unlessRefused(err)
}

// cancellable returns the unfinished jobs of a queue that draw attention, or else all of them.
func (w *everyday) cancellable(s *service) []*everydayJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	var special, plain []*everydayJob
	for _, j := range w.jobs {
		hasHandle := j.Topic == s.Topic && j.Parent == nil && j.Publish.Outcome == model.Done
		isCancelled := slices.ContainsFunc(s.Cancellations, func(c model.EverydayCancellation) bool { return c.Job == j.EverydayJob })
		startsFlow := j.kind == chainJob || j.kind == batchJob
		switch {
		case !hasHandle || isCancelled || j.ranIn[s] && !startsFlow:
		case j.kind == plainJob:
			plain = append(plain, j)
		default:
			special = append(special, j)
		}
	}
	if len(special) > 0 {
		return special
	}
	return plain
}

func (w *everyday) purge(ctx context.Context, s *service, _ *rand.Rand) error {
	call, err := w.Call(func() error {
		purged, err := w.shop.PurgeSubscription(ctx, s.Topic, s.Name)
		w.Note(w.shop.Name, "purges %d jobs of %v, error %v", purged, s, err)
		return err
	})
	w.record(func() { s.Removals = append(s.Removals, call) })
	return unlessRefused(err)
}

func (w *everyday) removeQueue(ctx context.Context, s *service, _ *rand.Rand) error {
	w.stopWorker(s)
	call, err := w.Call(func() error { return w.shop.DeleteSubscription(ctx, s.Topic, s.Name) })
	w.Note(w.shop.Name, "removes %v, error %v", s, err)
	if err != nil {
		return unlessRefused(err)
	}
	s.exists = false
	w.record(func() {
		s.Removals = append(s.Removals, call)
		s.Deployments = append(s.Deployments, model.EverydayDeployment{Call: call, Deleted: true})
	})
	return nil
}

func (w *everyday) rewind(ctx context.Context, s *service, _ *rand.Rand) error {
	call, err := w.Call(func() error {
		rewound, err := w.shop.RewindQueue(ctx, client.Rewind{Topic: s.Topic, Queue: s.Name})
		w.Note(w.shop.Name, "rewinds %v: %+v, error %v", s, rewound, err)
		return err
	})
	if err != nil {
		call.Outcome = model.Unknown // some partitions may be rewound
	}
	w.record(func() { s.Rewinds = append(s.Rewinds, call) })
	return unlessRefused(err)
}

// repairAndRedrive fixes the bugs that the jobs so far have met, and returns a queue's dead letters to it.
func (w *everyday) repairAndRedrive(ctx context.Context, s *service, _ *rand.Rand) error {
	w.record(func() { w.repairedBelow = len(w.jobs) })
	_, err := w.redrive(ctx, s)
	return unlessRefused(err)
}

func (w *everyday) redrive(ctx context.Context, s *service) (redriven uint64, err error) {
	if err := w.dropRefusedLetters(ctx, s); err != nil {
		return 0, err
	}
	stats, err := w.queue(s).Redrive(ctx, client.RedriveOptions{})
	w.Note(w.shop.Name, "redrives the letters of %v: %+v, error %v", s, stats, err)
	return stats.Redriven, err
}

// dropRefusedLetters drops the letters that an earlier redrive has returned because they may be outdated, as their reason
// advises.
func (w *everyday) dropRefusedLetters(ctx context.Context, s *service) error {
	if !s.Latest {
		return nil
	}
	isOwn := client.FailedBy(s.Name)
	isRefused := func(letter *client.Record) bool {
		reason, _ := letter.Headers.Get(jobwire.HeaderDeadError)
		return isOwn(letter) && string(reason) == queue.ReasonMayBeOutdated
	}
	var dropped uint64
	call, err := w.Call(func() (err error) {
		dropped, err = w.shop.DropDeadLetters(ctx, s.Topic+protocol.DeadLetterSuffix, isRefused, 0)
		return err
	})
	w.Note(w.shop.Name, "drops %d letters of %v, error %v", dropped, s, err)
	if dropped > 0 {
		w.record(func() { s.Removals = append(s.Removals, call) })
	}
	if errors.Is(err, protocol.UnknownTopic) { // the first letter creates that topic
		return nil
	}
	return err
}

func (w *everyday) leaveGroupIdle(_ context.Context, g *everydayGroup, _ *rand.Rand) error {
	w.stopMember(g)
	return nil
}

func (w *everyday) resumeGroup(ctx context.Context, g *everydayGroup, _ *rand.Rand) error {
	return w.startMember(ctx, g)
}
