package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the services of the workload everyday: their queues, workers and deployments.

const (
	mailerQueue = "mailer"

	// everydayHandlers is how many jobs a worker runs at a time. Hung jobs leave enough of them free.
	everydayHandlers = 32
)

// service is a program that owns a queue. It names no option, or those that say what the queue is for.
type service struct {
	*model.EverydayQueue
	filters  bool
	revision uint64 // 0 = it uses none

	match  string   // the type that its deployed filter takes
	exists bool     // its queue
	worker *running // nil = none
}

// running is a process that is in a call of Work.
type running struct {
	*workload.Process
	stop  context.CancelFunc
	ended chan struct{}
}

func (w *everyday) chooseServices() {
	w.addService(ordersTopic, "billing")
	if w.On("everyday.second_queue", 40) {
		w.addService(ordersTopic, "shipping")
	}
	w.addService(mailsTopic, mailerQueue)
}

func (w *everyday) addService(topic, name string) {
	choice := "everyday." + name
	s := &service{EverydayQueue: &model.EverydayQueue{Topic: topic, Name: name}, filters: w.On(choice+".match", 50)}
	switch workload.Pick(w.Choices, choice+".keys", 70, "", "ordered", "ordered", "latest", "key_rate") {
	case "ordered":
		s.Ordered = true
	case "latest":
		s.Latest = true
	case "key_rate":
		s.KeyRate = 5
	}
	s.MaxAttempts = workload.Pick(w.Choices, choice+".max_attempts", 25, 0, 1, 2)
	if w.On(choice+".revision", 50) {
		s.revision = 1
	}
	if s.filters {
		s.match = orderType
	}
	w.services = append(w.services, s)
	w.history.Queues = append(w.history.Queues, s.EverydayQueue)
}

// options returns the declaration in the service's code.
func (s *service) options() (options []client.QueueOption) {
	if s.match != "" {
		options = append(options, client.Match(typeHeader+"="+s.match))
	}
	if s.Ordered {
		options = append(options, client.Ordered())
	}
	if s.Latest {
		options = append(options, client.Latest())
	}
	if s.KeyRate > 0 {
		options = append(options, client.KeyRate(s.KeyRate, time.Second))
	}
	if s.MaxAttempts > 0 {
		options = append(options, client.MaxAttempts(s.MaxAttempts))
	}
	if s.revision > 0 {
		options = append(options, client.Revision(s.revision))
	}
	return options
}

// queue returns the operator's handle of a service's queue.
func (w *everyday) queue(s *service) *client.Queue {
	q, err := w.shop.Queue(s.Topic, s.Name)
	if err != nil {
		panic(err) // the names are constants
	}
	return q
}

// declare calls Ensure, as a program does at its start.
func (w *everyday) declare(ctx context.Context, p *workload.Process, s *service, options ...client.QueueOption) (model.Call, error) {
	q, err := p.Queue(s.Topic, s.Name, options...)
	if err != nil {
		return model.Call{}, err
	}
	return w.Call(func() error {
		_, err := q.Ensure(ctx)
		return err
	})
}

// deploy replaces the worker of a service. The new one first declares the queue.
func (w *everyday) deploy(ctx context.Context, s *service) error {
	w.stopWorker(s)
	p, err := w.connect(ctx, s.Name)
	if err != nil {
		return err
	}
	call, err := w.declare(ctx, p, s, s.options()...)
	w.Note(p.Name, "declares %v with the filter %q at revision %d, error %v", s, s.match, s.revision, err)
	if err != nil {
		p.Exit()
		return err
	}
	w.deployed(s, call)
	return w.startWorker(p, s)
}

// deployed records that a call has given the service's queue the filter of its code.
func (w *everyday) deployed(s *service, call model.Call) {
	s.exists = true
	w.record(func() { s.Deployments = append(s.Deployments, model.EverydayDeployment{Call: call, Match: s.match}) })
}

func (w *everyday) startWorker(p *workload.Process, s *service) error {
	q, err := p.Queue(s.Topic, s.Name, s.options()...)
	if err != nil {
		return err
	}
	s.worker = w.work(p, func(ctx context.Context) error { return q.Work(ctx, everydayHandlers, w.handler(s, p)) })
	return nil
}

// release deploys new code of a service, whose filter takes a type. If the broker refuses that, the old code runs again.
func (w *everyday) release(ctx context.Context, s *service, match string) error {
	oldMatch, oldRevision := s.match, s.revision
	if s.filters {
		s.match = match
	}
	if s.revision > 0 {
		s.revision++
	}
	err := w.deploy(ctx, s)
	if workload.OutcomeOf(err) != model.Refused {
		return err
	}
	s.match, s.revision = oldMatch, oldRevision
	return w.deploy(ctx, s)
}

// work runs a call of Work, which must last until it is stopped.
func (w *everyday) work(p *workload.Process, call func(context.Context) error) *running {
	ctx, stop := context.WithCancel(p.Alive)
	r := &running{Process: p, stop: stop, ended: make(chan struct{})}
	w.Go(func(context.Context) {
		defer close(r.ended)
		err := call(ctx)
		w.Require(ctx.Err() != nil, "queue/worker", "%s gave up: %v", p.Name, err)
	})
	return r
}

// terminate stops a process as a supervisor does, which kills it if it takes too long.
func (w *everyday) terminate(r *running) {
	const gracePeriod = 5 * time.Second
	if r == nil {
		return
	}
	w.Note(r.Name, "stops")
	r.stop()
	select {
	case <-r.ended:
		r.Exit()
	case <-time.After(gracePeriod):
		r.Kill()
		w.disrupted(w.Now())
	}
}

func (w *everyday) stopWorker(s *service) {
	w.terminate(s.worker)
	s.worker = nil
}

// repairAll deploys every service with a right filter, and with handlers that have no bug.
func (w *everyday) repairAll(ctx context.Context) error {
	w.record(func() { w.repairedBelow = math.MaxInt })
	for _, s := range w.services {
		if err := w.release(ctx, s, orderType); err != nil {
			return err
		}
	}
	return nil
}

// settingsOf returns the settings and the filter of a queue, as text.
func (w *everyday) settingsOf(ctx context.Context, s *service) (string, error) {
	info, err := w.shop.DescribeSubscription(ctx, s.Topic, s.Name)
	text := fmt.Sprintf("{match=%q", info.Spec.Match)
	for _, spec := range protocol.QueueSettings {
		if value := info.Spec.Settings.Get(spec.ID); value != (protocol.SubscriptionSettings{}).Get(spec.ID) {
			text += fmt.Sprintf(" %s=%d", spec.Name, value)
		}
	}
	return text + "}", err
}

// keepsSettings requires that the start of a program leaves a queue as it is.
func (w *everyday) keepsSettings(ctx context.Context, s *service, program string, start func() error) error {
	before, err := w.settingsOf(ctx, s)
	if err != nil {
		return err
	}
	if err := start(); err != nil {
		return err
	}
	after, err := w.settingsOf(ctx, s)
	if err != nil {
		return err
	}
	verdict := model.Redeclaration{Queue: s.EverydayQueue, By: program, Before: before, After: after}.Check()
	w.Report(verdict)
	if verdict.Failed() { // so that the other rules can still be judged
		return w.release(ctx, s, s.match)
	}
	return nil
}

// restartWorker starts a service again with the same code. That creates its queue if it was removed.
func (w *everyday) restartWorker(ctx context.Context, s *service, _ *rand.Rand) error {
	if s.exists {
		return w.keepsSettings(ctx, s, "its worker", func() error { return w.deploy(ctx, s) })
	}
	p, err := w.connect(ctx, s.Name)
	if err != nil {
		return err
	}
	w.Note(p.Name, "starts without declaring %v", s)
	call, err := w.Call(func() error {
		if err := w.startWorker(p, s); err != nil {
			return err
		}
		return workload.Eventually(ctx, func() error {
			_, err := w.shop.DescribeSubscription(ctx, s.Topic, s.Name)
			return err
		})
	})
	w.deployed(s, call)
	return err
}

// restartPublisher makes sure that a queue exists, as a publisher does that shares only the revision with its owner.
func (w *everyday) restartPublisher(ctx context.Context, s *service, _ *rand.Rand) error {
	var options []client.QueueOption
	if s.revision > 0 {
		options = append(options, client.Revision(s.revision))
	}
	return w.keepsSettings(ctx, s, "a publisher", func() error {
		_, err := w.declare(ctx, w.shop, s, options...)
		w.Note(w.shop.Name, "declares %v at revision %d, error %v", s, s.revision, err)
		return unlessRefused(err)
	})
}

// countUnfinished returns the number of jobs that a queue has yet to finish.
func (w *everyday) countUnfinished(ctx context.Context, s *service) (int, error) {
	if !s.exists {
		return 0, nil
	}
	info, err := w.shop.DescribeSubscription(ctx, s.Topic, s.Name)
	return int(info.Counts.Ready + info.Counts.Leased + info.Counts.Retrying), err
}

// requireSettled returns an error unless all queues are without unfinished jobs, and stay so.
func (w *everyday) requireSettled(ctx context.Context) error {
	for range 2 { // a job may be on its way between two queues
		w.cluster.pass(time.Second)
		for _, s := range w.services {
			if n, err := w.countUnfinished(ctx, s); err != nil || n > 0 {
				return errors.Join(err, fmt.Errorf("%v has %d unfinished jobs", s, n))
			}
		}
	}
	return nil
}

// unlessRefused returns the error of an action, unless it says that the broker will not do that. A refusal harms nobody.
func unlessRefused(err error) error {
	if workload.OutcomeOf(err) == model.Refused {
		return nil
	}
	return err
}
