package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/protocol"
)

// MaxPrefetch bounds the messages that a worker may hold unsettled; it is the maximum of a subscription's
// consumer_in_flight.
const MaxPrefetch = 100_000

// DefaultPrefetch is the default of a subscription's consumer_in_flight.
const DefaultPrefetch = 1000

// latencyAckPublish is the recording of a queue run that publishes meanwhile.
const latencyAckPublish = "publish"

// QueueShape describes the messages and the workers of a queue run. The clients of the Shape are the producers.
type QueueShape struct {
	Shape
	Workers  int  // consumers, each with its own client and connection
	Prefetch int  // messages a worker may hold unsettled
	Single   bool // one SETTLE request for each message, instead of batching while requests are in flight
	Live     bool // publish while the workers work, instead of before
}

// Validate checks the bounds of the shape.
//
// Errors: ErrOutOfRange with the field, its value and the limit.
func (q *QueueShape) Validate() error {
	switch {
	case q.Workers < 1 || q.Workers > MaxClients:
		return fmt.Errorf("%w: %d workers, want 1 to %d", ErrOutOfRange, q.Workers, MaxClients)
	case q.Prefetch < 1 || q.Prefetch > MaxPrefetch:
		return fmt.Errorf("%w: prefetch of %d messages, want 1 to %d", ErrOutOfRange, q.Prefetch, MaxPrefetch)
	case q.Level == protocol.LevelNone:
		return fmt.Errorf("%w: level none: unacknowledged messages cannot be verified in a queue", ErrOutOfRange)
	}
	return q.Shape.Validate()
}

// Queue publishes the shape's messages, and has workers consume and ack each of them, after the last is published or
// simultaneously. The time runs from the first delivery to the response to the last ack, which comes when the ack is
// as durable as the topic. Acked counts these responses; latency runs from the ack call to its response.
//
// Verify compares both ends: every published message must be delivered once and acked once, and the broker's counts
// of the subscription must agree.
//
// Errors: as Produce; with the partial Run, the first failure of a worker or of an ack.
func (b *Bench) Queue(ctx context.Context, q QueueShape) (_ *Run, err error) {
	if err := q.Validate(); err != nil {
		return nil, err
	}
	payloads, err := NewPayloads(q.Seed, q.Size)
	if err != nil {
		return nil, err
	}
	s, err := b.set(ctx, ScenarioQueue, q.Shape, true)
	if err != nil {
		return nil, err
	}
	run := &Run{Messages: q.Messages, Place: s.meter.place, Queue: &QueueReport{Workers: q.Workers, Prefetch: q.Prefetch, Ack: q.ackText(), Live: q.Live}}
	err = s.measureQueue(ctx, payloads, &q, run)
	return run, s.strike(ctx, err)
}

func (q *QueueShape) ackText() string {
	if q.Single {
		return "one"
	}
	return "batch"
}

func (s *stage) measureQueue(ctx context.Context, payloads *Payloads, q *QueueShape, run *Run) (err error) {
	subscription, err := s.subscribe(ctx, q)
	if err != nil {
		return err
	}
	defer func() { err = s.unsubscribe(ctx, subscription, err) }()
	var done published
	if !q.Live {
		if done, err = s.publish(ctx, payloads); err != nil {
			return err
		}
	}
	var accounts []*Accounting
	c, err := s.connectWorkers(ctx, q, subscription, func(int) (func(int, []byte), error) {
		a, err := NewAccounting(payloads, q.Clients, q.Partitions, max(q.MaxShare(), 1))
		accounts = append(accounts, a)
		return func(partition int, value []byte) { a.Observe(partition, value) }, err
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.disconnect()) }()
	before, err := s.meter.read(ctx)
	if err != nil {
		return err
	}
	var end func()
	c.add, end = s.phase(ScenarioQueue, q.Messages)
	defer end()
	err = c.work(ctx, func(ctx context.Context) error {
		if q.Live {
			silent := *s.Bench // the workers' progress is shown
			silent.Progress = nil
			publishing := *s
			publishing.Bench = &silent
			if done, err = publishing.publish(ctx, payloads); err != nil {
				return err
			}
			run.Latencies = map[string]*gauge.Histogram{latencyAckPublish: &done.latency}
		}
		c.expect(done.acked)
		return c.await(ctx, time.Now(), c.unsettledOf(subscription))
	})
	c.report(run, ScenarioQueue)
	if err == nil {
		err = s.spend(ctx, &run.Phases[0], &before, run)
	}
	if err == nil {
		err = c.verify(ctx, run, accounts, done.spans, subscription)
	}
	return err
}

// unsettledOf asks what a subscription still has for its workers.
func (s *stage) unsettledOf(subscription string) func(context.Context) (uint64, error) {
	return func(ctx context.Context) (uint64, error) {
		info, err := s.admin.DescribeSubscription(ctx, s.topic, subscription)
		return info.Counts.Ready + info.Counts.Leased + info.Counts.Retrying, err
	}
}

// report adds what the pool did to run, as a phase.
func (c *workerPool) report(run *Run, phase string) {
	first, last := c.span()
	p := Phase{Name: phase, Messages: c.settled.Load()}
	if last.After(first) {
		p.Elapsed = last.Sub(first)
	}
	run.Acked, run.Elapsed = p.Messages, p.Elapsed
	for _, w := range c.workers {
		run.Latency.Merge(&w.latency)
	}
	run.Phases = append(run.Phases, p)
}

// verify compares what was published, what the workers were given, and the broker's account.
func (c *workerPool) verify(ctx context.Context, run *Run, accounts []*Accounting, published []Span, subscription string) error {
	all := accounts[0]
	for _, a := range accounts[1:] {
		if err := all.Merge(a); err != nil {
			return err
		}
	}
	if err := all.expect(published); err != nil {
		return err
	}
	run.Verify = all.Verify()
	info, err := c.admin.DescribeSubscription(ctx, c.topic, subscription)
	if err != nil {
		return err
	}
	run.Queue.Account = newQueueAccount(info.Counts)
	run.Verify.Misbooked = misbooked(info.Counts, all.Delivered(), run.Acked)
	return nil
}

// misbooked returns the discrepancy between the broker's counts and the consumers'. It is 0 if each accepted message
// was delivered once and acked.
func misbooked(counts protocol.QueueCounts, delivered, acked uint64) uint64 {
	apart := func(a, b uint64) uint64 { return max(a, b) - min(a, b) }
	n := apart(counts.Accepted, delivered) + apart(counts.Acked, acked) + counts.Dead + counts.Expired
	if !counts.Balanced() || counts.Filtered() != 0 {
		n = max(n, 1)
	}
	return n
}
