package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
)

// DefaultLatencyRate is the rate of a latency run that is given none, messages per
// second.
const DefaultLatencyRate = 5000

// Names of the recordings of a latency run.
const (
	latencyLate = "send_lateness" // from due to the call that sends
	latencyAck  = "acknowledged"  // from due to the acknowledgement
)

// Latency publishes single messages at a steady rate to a waiting consumer, and times each from its scheduled send
// time until it is received and verified. A stall of the harness or the broker delays every later message, as it
// would for real producers at that rate.
//
// Producer and consumer are goroutines of this process with a connection each, so that one clock times both ends.
//
// Errors: as Produce.
func (b *Bench) Latency(ctx context.Context, shape Shape) (_ *Run, err error) {
	shape.Rate = cmp.Or(shape.Rate, DefaultLatencyRate)
	shape.Clients, shape.Batch, shape.Partitions = 1, 1, 1
	payloads, err := NewPayloads(shape.Seed, max(shape.Size, MinPayload))
	if err != nil {
		return nil, err
	}
	s, err := b.set(ctx, ScenarioLatency, shape, true)
	if err != nil {
		return nil, err
	}
	if err := s.markStart(ctx); err != nil {
		return nil, s.strike(ctx, err)
	}
	run := &Run{Messages: shape.Messages, Place: s.meter.place}
	err = s.measureLatency(ctx, payloads, run)
	return run, s.strike(ctx, err)
}

// pulse is one latency run.
type pulse struct {
	*stage

	// immutable
	payloads *Payloads
	key      []byte  // marks the messages of this run in a topic that others may use; nil in its own topic
	interval float64 // ns
	greeted  chan struct{}
	started  chan struct{} // closed when began is set
	over     chan struct{} // closed when the consumer has ended
	enough   chan struct{} // closed when no more are to be sent; nil = only the number of messages ends the run

	began time.Time // set before started is closed

	// owned by the consumer
	timed   func(due, took int64) // ns since the run began, ns
	account *Accounting

	// owned by the producer's callbacks
	ack   gauge.Histogram
	acked uint64

	// owned by the producer
	late gauge.Histogram
}

// greeter is the producer of the warm-up message. Once that arrives, the consumer is at the end of the topic and all
// connections have been used.
const greeter = 1

// arrivalPatience limits the wait for acknowledged messages. Those still missing count as lost.
const arrivalPatience = 10 * time.Second

func (s *stage) measureLatency(ctx context.Context, payloads *Payloads, run *Run) error {
	p, err := s.newPulse(payloads, func(_, took int64) { run.Latency.Record(took) })
	if err != nil {
		return err
	}
	if s.shape.Topic != "" {
		p.key = []byte(rand.Text())
	}
	return p.measure(ctx, run)
}

// newPulse creates a run. timed is called for each message that was received and is right.
func (s *stage) newPulse(payloads *Payloads, timed func(due, took int64)) (*pulse, error) {
	account, err := NewAccounting(payloads, greeter+1, 1, max(s.shape.Messages, 1))
	return &pulse{stage: s, payloads: payloads, interval: float64(time.Second) / s.shape.Rate, timed: timed, account: account,
		greeted: make(chan struct{}), started: make(chan struct{}), over: make(chan struct{})}, err
}

// measure runs producer and consumer.
func (p *pulse) measure(ctx context.Context, run *Run) (err error) {
	add, end := p.phase(ScenarioLatency, p.shape.Messages)
	defer end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var reading error
	var group sync.WaitGroup
	group.Go(func() {
		defer close(p.over)
		if reading = p.receive(ctx, add); reading != nil {
			cancel(reading)
		}
	})
	phase := Phase{Name: ScenarioLatency}
	err = p.send(ctx, cancel, &phase, run)
	group.Wait()
	if err == nil && !errors.Is(reading, errOverdue) {
		err = reading
	}
	if p.acked > 0 {
		err = errors.Join(err, p.account.Acked(0, 0, p.acked))
	}
	phase.Messages = p.acked
	run.Acked, run.Elapsed, run.Verify = p.acked, phase.Elapsed, p.account.Verify()
	run.Latencies = map[string]*gauge.Histogram{latencyLate: &p.late, latencyAck: &p.ack}
	run.Phases = append(run.Phases, phase)
	return err
}

// errOverdue ends the wait of a consumer for messages that do not come.
var errOverdue = fmt.Errorf("nothing received for %v", arrivalPatience)

// send greets the consumer, publishes at the rate, and waits until everything is
// acknowledged and received.
func (p *pulse) send(ctx context.Context, cancel context.CancelCauseFunc, phase *Phase, run *Run) (err error) {
	c, err := p.open(ctx, "producer", func(err error) { cancel(err) })
	if err != nil {
		cancel(err)
		return err
	}
	defer func() {
		closed := c.Close()
		if err == nil { // after a failure, unacknowledged messages are expected
			err = closed
		}
	}()
	producer, err := c.NewProducer(p.shape.producing()...)
	if err == nil {
		err = p.greet(ctx, producer)
	}
	var before reading
	if err == nil {
		before, err = p.meter.read(ctx)
	}
	if err == nil {
		p.began = time.Now()
		close(p.started)
		err = errors.Join(p.publish(ctx, cancel, producer), producer.Flush(ctx))
	}
	if err == nil && p.enough != nil {
		_, err = producer.Send(ctx, client.Message{Topic: p.topic, Key: []byte(endKey)})
	}
	if err != nil {
		cancel(err)
		return context.Cause(ctx)
	}
	p.awaitArrivals(cancel)
	phase.Elapsed = time.Since(p.began)
	return p.spend(context.WithoutCancel(ctx), phase, &before, run)
}

// greet sends the greeting and waits until the consumer has it.
func (p *pulse) greet(ctx context.Context, producer *client.Producer) error {
	value := make([]byte, p.shape.Size)
	p.payloads.Fill(value, greeter, 0)
	if _, err := producer.Send(ctx, client.Message{Topic: p.topic, Partition: client.Partition(0), Key: p.key, Value: value}); err != nil {
		return err
	}
	select {
	case <-p.greeted:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// publish sends the messages as they fall due.
func (p *pulse) publish(ctx context.Context, cancel context.CancelCauseFunc, producer *client.Producer) error {
	pace := newPace(p.began, p.interval, 0)
	defer pace.end()
	value := make([]byte, p.shape.Size)
	m := client.Message{Topic: p.topic, Partition: client.Partition(0), Key: p.key, Value: value}
	done := func(_ client.Ack, err error) {
		if err != nil {
			cancel(err)
			return
		}
		p.ack.Record(int64(time.Since(p.began)) - p.due(p.acked))
		p.acked++
	}
	for seq := range p.shape.Messages {
		due := pace.wait(ctx)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-p.enough:
			return nil
		default:
		}
		p.late.Record(int64(time.Since(p.began)) - due)
		p.payloads.Fill(value, 0, seq)
		if err := producer.Async(m, done); err != nil {
			return err
		}
	}
	return nil
}

// due is when message seq should be sent, ns since the run began.
func (p *pulse) due(seq uint64) int64 { return int64(float64(seq) * p.interval) }

// awaitArrivals waits for the consumer's end.
func (p *pulse) awaitArrivals(cancel context.CancelCauseFunc) {
	late := time.NewTimer(arrivalPatience)
	defer late.Stop()
	select {
	case <-p.over:
	case <-late.C:
		cancel(errOverdue)
		<-p.over
	}
}

// receive reads until all messages have arrived, or until the end marker of a run that was stopped through enough.
func (p *pulse) receive(ctx context.Context, add func(uint64)) error {
	r := reader{topic: p.topic, since: p.start, key: p.key, add: add, see: func(partition int, _ uint64, value []byte) {
		now := time.Since(p.began)
		p.account.Observe(partition, value)
		producer, seq, ok := p.payloads.Check(value)
		switch {
		case !ok:
		case producer == greeter:
			close(p.greeted)
			<-p.started
		default:
			p.timed(p.due(seq), int64(now)-p.due(seq))
		}
	}}
	if p.enough != nil {
		r.ends = 1
	} else {
		r.limit = p.shape.Messages + 1
	}
	return r.read(ctx, p.Bench, "consumer")
}
