package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/protocol"
)

// latencySchedule is the recording of how long scheduling took, by message.
const latencySchedule = "scheduled"

// DelayShape says what messages are delayed and for how long. They are sent by one producer, each in its own frame, so
// Clients and Batch of the Shape are 1.
type DelayShape struct {
	Shape
	Delay  time.Duration // from when scheduling begins to when the first is due
	Spread time.Duration // from the first due time to just after the last; 0 = all are due at once
	Stream bool          // received by a reader of the stream, instead of a queue

	LiveRate float64 // Burst: messages per second of the live traffic; 0 = DefaultLatencyRate
	Alone    bool    // Burst: nothing is consumed until all messages are in the stream, so that only the broker competes with the live traffic
}

// Validate checks the bounds of the shape.
//
// Errors: ErrOutOfRange with the field, its value and the limit.
func (d *DelayShape) Validate() error {
	switch {
	case d.Delay < 0 || d.Delay > protocol.MaxDelay:
		return fmt.Errorf("%w: delay of %v, want 0 to %v", ErrOutOfRange, d.Delay, protocol.MaxDelay)
	case d.Spread < 0 || d.Spread > protocol.MaxDelay-d.Delay:
		return fmt.Errorf("%w: spread of %v, want 0 to %v with a delay of %v", ErrOutOfRange, d.Spread, protocol.MaxDelay-d.Delay, d.Delay)
	case d.LiveRate < 0 || d.LiveRate > 1e9:
		return fmt.Errorf("%w: live rate of %g messages per second, want 0 to 1e9", ErrOutOfRange, d.LiveRate)
	case d.Topic != "":
		return fmt.Errorf("%w: topic %s: delayed messages are measured in a topic that the run creates", ErrOutOfRange, d.Topic)
	case d.Level == protocol.LevelNone:
		return fmt.Errorf("%w: level none: unacknowledged messages cannot be verified", ErrOutOfRange)
	}
	return d.Shape.Validate()
}

// by names how the messages are received.
func (d *DelayShape) by() string {
	if d.Stream {
		return "stream"
	}
	return "queue"
}

// Delay publishes messages whose due times are spread evenly, and receives them. Latency runs from the due time to
// receipt, by this machine's wall clock, which must also be the broker's. Acked counts the received messages.
//
// Verify counts lost and duplicated messages, and in Early those that arrived before they were due.
//
// Errors: as Produce; with the partial Run, the first failure of the consumer.
func (b *Bench) Delay(ctx context.Context, d DelayShape) (*Run, error) {
	return b.delayed(ctx, ScenarioDelay, d, nil)
}

// delayed runs a scenario in which the messages become due. beside, if not nil, wraps the wait for them.
func (b *Bench) delayed(ctx context.Context, scenario string, d DelayShape, beside func(*delayRun, context.Context, func(context.Context) error) error) (_ *Run, err error) {
	d.Clients, d.Conns, d.Batch = 1, 0, 1
	if err := d.Validate(); err != nil {
		return nil, err
	}
	payloads, err := NewPayloads(d.Seed, d.Size)
	if err != nil {
		return nil, err
	}
	s, err := b.set(ctx, scenario, d.Shape, true)
	if err != nil {
		return nil, err
	}
	r := &delayRun{stage: s, shape: &d, payloads: payloads, scenario: scenario, beside: beside,
		run: &Run{Messages: d.Messages, Place: s.meter.place, Delay: &DelayReport{By: d.by()}}}
	err = r.measure(ctx)
	return r.run, s.strike(ctx, err)
}

// delayRun is one run of delayed messages.
//
// Ownership: one goroutine; late is the consumer's while it works.
type delayRun struct {
	*stage
	shape    *DelayShape
	payloads *Payloads
	scenario string
	beside   func(*delayRun, context.Context, func(context.Context) error) error

	run          *Run
	subscription string // empty = a reader of the stream
	first        time.Time
	late         *lateness
	pool         *workerPool
	live         Verify // of the live traffic
}

func (r *delayRun) measure(ctx context.Context) (err error) {
	if !r.shape.Stream {
		if r.subscription, err = r.subscribe(ctx, r.queueShape()); err != nil {
			return err
		}
	}
	before, err := r.meter.read(ctx)
	if err != nil {
		return err
	}
	r.first = time.Now().Add(r.shape.Delay)
	if r.late, err = newLateness(r.payloads, r.shape, r.first); err != nil {
		return err
	}
	done, err := r.schedule(ctx, r.payloads, r.shape.Messages, r.late.due)
	r.run.scheduled(&done)
	if err == nil {
		err = r.spend(ctx, &r.run.Phases[0], &before, r.run)
	}
	if err == nil {
		err = r.recruit(ctx)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.pool.disconnect()) }()
	if before, err = r.meter.read(ctx); err != nil {
		return err
	}
	err = r.receive(ctx)
	r.received()
	if err == nil {
		err = r.spend(ctx, &r.run.Phases[1], &before, r.run)
	}
	if err == nil {
		err = r.verify(ctx)
	}
	return err
}

// queueShape is that of the one worker.
func (r *delayRun) queueShape() *QueueShape {
	return &QueueShape{Shape: r.shape.Shape, Workers: 1, Prefetch: DefaultPrefetch}
}

// recruit creates the consumer.
func (r *delayRun) recruit(ctx context.Context) (err error) {
	if r.shape.Stream {
		r.pool = r.tail(r.late.observe)
		return nil
	}
	r.pool, err = r.connectWorkers(ctx, r.queueShape(), r.subscription, func(int) (func(int, []byte), error) { return r.late.observe, nil })
	return err
}

// receive consumes until all messages have arrived.
func (r *delayRun) receive(ctx context.Context) error {
	var end func()
	r.pool.add, end = r.phase(r.scenario, r.shape.Messages)
	defer end()
	wait := func(ctx context.Context) error {
		r.pool.expect(r.shape.Messages)
		return r.pool.await(ctx, r.late.end(), r.left)
	}
	if r.shape.Alone && r.beside != nil {
		if err := r.beside(r, ctx, r.fired); err != nil {
			return err
		}
		return r.pool.work(ctx, wait)
	}
	return r.pool.work(ctx, func(ctx context.Context) error {
		if r.beside == nil {
			return wait(ctx)
		}
		return r.beside(r, ctx, wait)
	})
}

// firedPoll is the polling interval of a burst without a consumer.
const firedPoll = 20 * time.Millisecond

// fired waits until all messages are in the stream. No consumer receives them meanwhile.
func (r *delayRun) fired(ctx context.Context) error {
	late := r.late.end().Add(arrivalPatience)
	ticker := time.NewTicker(firedPoll)
	defer ticker.Stop()
	for seen := uint64(0); ; {
		log, err := r.extent(ctx)
		now := time.Now()
		if log.ever > seen {
			seen, late = log.ever, now.Add(arrivalPatience)
		}
		if err != nil || seen >= r.shape.Messages || now.After(late) {
			r.late.last = now.UnixNano()
			return err // missing messages are counted as lost
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// left is how many messages are still to come.
func (r *delayRun) left(ctx context.Context) (uint64, error) {
	held, err := r.admin.ScheduleStats(ctx, r.topic)
	if err != nil {
		return 0, err
	}
	if !r.shape.Stream {
		n, err := r.unsettledOf(r.subscription)(ctx)
		return held.Waiting + n, err
	}
	log, err := r.extent(ctx)
	return held.Waiting + log.ever - min(log.ever, r.pool.settled.Load()), err
}

// scheduled records the scheduling phase.
func (r *Run) scheduled(done *scheduled) {
	r.Phases = append(r.Phases, Phase{Name: "schedule", Messages: done.acked, Elapsed: done.elapsed})
	r.Latencies = map[string]*gauge.Histogram{latencySchedule: &done.latency}
	r.Delay.ScheduleSeconds, r.Delay.ScheduleRate = done.elapsed.Seconds(), rate(done.acked, done.elapsed)
	r.Delay.SentLate = done.acked - done.tickets
}

// received records the receiving phase.
func (r *delayRun) received() {
	first, _ := r.pool.span()
	phase := Phase{Name: r.scenario, Messages: r.pool.handed()}
	if phase.Messages > 1 {
		phase.Elapsed = max(0, time.Duration(r.late.last-first.UnixNano()))
	}
	report := r.run.Delay
	report.DelaySeconds, report.SpreadSeconds = r.shape.Delay.Seconds(), r.shape.Spread.Seconds()
	report.Early, report.EarliestUS = r.late.early, microsOf(r.late.most)
	r.run.Acked, r.run.Elapsed = phase.Messages, phase.Elapsed
	r.run.Latency.Merge(&r.late.late)
	r.run.Phases = append(r.run.Phases, phase)
}

// verify compares the scheduled messages with those received and with the broker's counts.
func (r *delayRun) verify(ctx context.Context) (err error) {
	if r.run.Verify, r.run.Delay.OutOfDueOrder, err = r.late.verdict(); err != nil {
		return err
	}
	r.run.Verify.add(r.live)
	held, err := r.admin.ScheduleStats(ctx, r.topic)
	r.run.Delay.WaitingAtTheEnd = held.Waiting
	if err != nil || r.shape.Stream {
		return err
	}
	info, err := r.admin.DescribeSubscription(ctx, r.topic, r.subscription)
	r.run.Queue = &QueueReport{Workers: 1, Prefetch: DefaultPrefetch, Ack: "batch", Account: newQueueAccount(info.Counts)}
	r.run.Verify.Misbooked = misbooked(info.Counts, r.late.account.Delivered(), r.pool.settled.Load())
	return err
}
