package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// workerStyle is how the workers of a queue behave.
type workerStyle struct {
	concurrency  int // 0 = a loop over Deliveries
	prefetch     int // 0 = the client's default
	longestJob   time.Duration
	overruns     bool              // some jobs outlast their leases, which are not extended
	outages      bool              // workers are cut off, and more jobs are long, so that some outlast that
	poison       bool              // some jobs always fail
	dropsResults bool              // some results cannot be kept
	failures     []model.EventKind // the settlements other than an ack that are used
}

// worker is one life of a worker process.
type worker struct {
	*Process
	jobs     *jobs
	queue    *jobQueue
	style    workerStyle
	producer *client.Producer // for transactions; nil = none
}

func (w *jobs) startWorkers(q *jobQueue) {
	style := workerStyle{
		concurrency:  Pick(w.Choices, q.Name+".concurrency", 70, 0, 1, 2, 4),
		prefetch:     Pick(w.Choices, q.Name+".prefetch", 25, 0, 4),
		longestJob:   Pick(w.Choices, q.Name+".job_time", 70, 0, 20*time.Millisecond, 150*time.Millisecond),
		overruns:     w.On(q.Name+".overruns", 20),
		outages:      w.Fault(q.Name+".worker_outages", 40),
		poison:       w.On(q.Name+".poison", 40),
		dropsResults: w.On(q.Name+".dropped_results", 30),
	}
	for _, kind := range []model.EventKind{model.Nacked, model.Snoozed, model.Released, model.Dying} {
		if w.On(q.Name+".settle_"+string(kind), 45) {
			style.failures = append(style.failures, kind)
		}
	}
	q.workers = make([]*Process, Pick(w.Choices, q.Name+".workers", 60, 1, 2, 3))
	q.Slots = len(q.workers) * max(1, style.concurrency, style.prefetch)
	for i := range q.workers {
		w.Go(func(ctx context.Context) {
			for life := 0; ctx.Err() == nil; life++ {
				w.runWorker(ctx, q, style, i, fmt.Sprintf("%s-%d.%d", q.Name, i, life))
			}
		})
	}
	if w.Fault(q.Name+".worker_faults", 35) {
		w.Repeat(q.Name+" worker faults", 3*time.Second, func(_ context.Context, rng *rand.Rand) {
			w.mu.Lock()
			p := OneOf(rng, q.workers...)
			w.mu.Unlock()
			if p != nil {
				OneOf(rng, p.Kill, p.Disconnect)()
			}
		})
	}
	if w.Fault(q.Name+".late_deliveries", 20) {
		w.Repeat(q.Name+" late deliveries", 2*time.Second, func(ctx context.Context, rng *rand.Rand) { w.delayDeliveries(ctx, q, rng) })
	}
	if style.outages {
		w.Repeat(q.Name+" worker outages", 2*time.Second, func(ctx context.Context, rng *rand.Rand) { w.cutOffWorker(ctx, q, rng) })
	}
}

// cutOffWorker keeps a worker from reaching the broker, often for longer than its leases last.
func (w *jobs) cutOffWorker(ctx context.Context, q *jobQueue, rng *rand.Rand) {
	w.mu.Lock()
	p := OneOf(rng, q.workers...)
	w.mu.Unlock()
	if p == nil {
		return
	}
	length := Between(rng, time.Second, 4*time.Second)
	if rng.IntN(2) == 0 {
		w.mu.Lock()
		q.HeldRequests = append(q.HeldRequests, model.HeldRequests{Worker: p.Name, Period: model.Period{From: w.Now(), Until: w.Now() + length}})
		w.mu.Unlock()
		p.Delay(ctx, length, true)
		return
	}
	p.Cut(length)
	Sleep(ctx, length)
}

// runWorker returns when the process is killed, or has stopped in order.
func (w *jobs) runWorker(ctx context.Context, q *jobQueue, style workerStyle, slot int, name string) {
	process, err := w.Connect(ctx, name)
	if err != nil {
		return
	}
	defer process.Exit()
	w.mu.Lock()
	q.workers[slot] = process
	w.mu.Unlock()
	working, stop := context.WithCancel(process.Alive)
	defer stop()
	if w.On(q.Name+".worker_restarts", 20) && w.Loaded() {
		defer time.AfterFunc(Between(w.Rand(name), time.Second, 6*time.Second), stop).Stop()
	}
	k := &worker{Process: process, jobs: w, queue: q, style: style}
	err = k.work(working)
	w.Note(name, "stops, error %v", err)
	w.Require(working.Err() != nil, "queue/worker", "%s gave up: %v", name, err)
	Sleep(ctx, 300*time.Millisecond)
}

func (k *worker) work(ctx context.Context) (err error) {
	options := []client.QueueOption{client.NoCreate(), client.Holder(k.Name)}
	if k.style.prefetch > 0 {
		options = append(options, client.Prefetch(k.style.prefetch))
	}
	if k.style.overruns {
		options = append(options, client.AutoExtend(0))
	}
	q, err := k.Queue(jobsTopic, k.queue.Name, options...)
	if err == nil && k.queue.outputs != "" {
		k.producer, err = k.NewProducer()
	}
	if err != nil {
		return err
	}
	if k.style.concurrency > 0 {
		return q.Work(ctx, k.style.concurrency, k.handle)
	}
	for d, err := range q.Deliveries(ctx) {
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue
		}
		if err != nil {
			return err
		}
		_ = k.handle(k.Alive, d) // the history has the outcome
	}
	return nil
}

// handle runs a job and settles it.
func (k *worker) handle(ctx context.Context, d *client.Delivery) error {
	w := k.jobs
	if k.Alive.Err() != nil {
		return nil
	}
	w.mu.Lock()
	seen := &model.Delivery{Address: model.Address{Partition: d.Partition, Offset: d.Offset}, Worker: k.Name, Attempt: d.Attempt, At: w.Now()}
	seen.Kept = !k.style.overruns
	seen.Number, seen.Intact = w.identify(&d.Record)
	k.queue.Deliveries = append(k.queue.Deliveries, seen)
	label := fmt.Sprint("delivery ", len(k.queue.Deliveries))
	w.mu.Unlock()
	w.Note(k.Name, "starts job %d at %v, attempt %d", seen.Number, seen.Address, d.Attempt)
	w.Reach("job started")

	rng := w.Rand(k.queue.Name + label)
	duration := Between(rng, 0, k.style.longestJob)
	if rng.IntN(60) == 0 && w.Loaded() {
		duration = Between(rng, 0, min(2*k.queue.Visibility, 3*time.Second))
	}
	if k.style.outages && !k.style.overruns && rng.IntN(20) == 0 && w.Loaded() {
		duration = Between(rng, 2*time.Second, 6*time.Second)
	}
	if !Sleep(k.Alive, w.paced(duration)) {
		return nil
	}
	s := k.chooseSettlement(rng, seen.Number, label)
	s.Start = w.Now()
	w.mu.Lock()
	// Only Work cancels a handler's context, so a loop may have lost its lease unnoticed.
	seen.Settlement, seen.Cancelled = s, ctx.Err() != nil || k.style.concurrency == 0
	w.mu.Unlock()

	err := k.settle(d, s, seen.Address)
	w.Note(k.Name, "job %d %s %q, error %v", seen.Number, s.Kind, s.Text, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	s.End, s.Outcome = w.Now(), OutcomeOf(err)
	// After a lost connection, the lease may have ended through the first try of this request.
	if err != nil && !w.Conditions().Calm(s.End) {
		s.Outcome = model.Unknown
	}
	w.Reach("settlement " + s.Outcome.String())
	if errors.Is(err, protocol.LeaseLost) {
		seen.Lost = true
		w.Reach("settlement of a lost lease")
	}
	// If the settlement failed, Work sends this one instead. Any other would not be in the history.
	return client.Release(errSettlementFailed)
}

var errSettlementFailed = errors.New("the settlement failed")

func (k *worker) chooseSettlement(rng *rand.Rand, number int, label string) *model.Settlement {
	s := &model.Settlement{Kind: model.Acked, Text: label}
	poisoned := k.style.poison && number%17 == 3
	switch {
	case poisoned && k.queue.MaxAttempts > 0:
		s.Kind = model.Nacked
	case poisoned:
		s.Kind = model.Dying
	case len(k.style.failures) > 0 && rng.IntN(5) == 0:
		s.Kind = OneOf(rng, k.style.failures...)
	}
	switch {
	case s.Kind == model.Snoozed, s.Kind == model.Nacked && rng.IntN(4) == 0:
		s.Delay = time.Duration(1+rng.IntN(1500)) * time.Millisecond
	case s.Kind == model.Released:
		s.Text = ""
	case s.Kind == model.Acked && rng.IntN(2) == 0:
		s.Text, s.Atomic = "", k.producer != nil
	case s.Kind == model.Acked && k.style.dropsResults:
		s.NoResult = rng.IntN(3) == 0
	}
	return s
}

func (k *worker) settle(d *client.Delivery, s *model.Settlement, input model.Address) error {
	ctx := k.Alive
	switch {
	case s.Atomic:
		return d.AckAndSendAtomic(ctx, k.producer, client.Message{Topic: k.queue.outputs, Value: []byte(input.String())})
	case s.NoResult:
		return d.AckWithoutResult(ctx, s.Text)
	case s.Kind == model.Acked && s.Text == "":
		return d.Ack(ctx)
	case s.Kind == model.Acked:
		return d.AckWithResult(ctx, s.Text)
	case s.Kind == model.Nacked && s.Delay > 0:
		return d.NackIn(ctx, s.Delay, s.Text)
	case s.Kind == model.Nacked:
		return d.Nack(ctx, s.Text)
	case s.Kind == model.Snoozed:
		return d.Snooze(ctx, s.Delay, s.Text)
	case s.Kind == model.Released:
		return d.Release(ctx)
	}
	return d.Dead(ctx, s.Text)
}
