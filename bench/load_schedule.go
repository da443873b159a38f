package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
)

// lateness measures the arrival of delayed messages, whose due times follow from their sequence numbers.
//
//	due(0) = first        due(seq) = first + spread × seq / n
//
// Times are those of the wall clock, which the broker also uses.
//
// Ownership: one goroutine.
type lateness struct {
	// immutable
	payloads *Payloads
	first    int64 // ns since 1970
	spread   time.Duration
	n        uint64

	// owned by the calling goroutine
	account *Accounting
	late    gauge.Histogram // from due to received
	early   uint64
	most    time.Duration // the most by which a message was early
	last    int64         // when the last one came, ns since 1970
}

func newLateness(payloads *Payloads, d *DelayShape, first time.Time) (*lateness, error) {
	a, err := NewAccounting(payloads, 1, d.Partitions, max(d.Messages, 1))
	return &lateness{payloads: payloads, first: first.UnixNano(), spread: d.Spread, n: d.Messages, account: a}, err
}

// due is when message seq is due, ns since 1970.
func (l *lateness) due(seq uint64) int64 {
	return l.first + int64(float64(l.spread)*(float64(seq)/float64(max(l.n, 1))))
}

// end is when the last message is due.
func (l *lateness) end() time.Time { return time.Unix(0, l.due(max(l.n, 1)-1)) }

// observe records a message that arrives now.
func (l *lateness) observe(partition int, value []byte) {
	l.receive(time.Now().UnixNano(), partition, value)
}

// receive records a message with its arrival time, in ns since 1970.
func (l *lateness) receive(now int64, partition int, value []byte) {
	l.account.Observe(partition, value)
	l.last = now
	producer, seq, ok := l.payloads.Check(value)
	if !ok || producer != 0 || seq >= l.n {
		return // already counted by the accounting
	}
	after := now - l.due(seq)
	if after < 0 {
		l.early++
		l.most = max(l.most, time.Duration(-after))
	}
	l.late.Record(after)
}

// verdict returns the fault counts, assuming that all messages were acknowledged. Reordering is reported separately,
// because messages due within one broker tick may arrive in any order.
func (l *lateness) verdict() (v Verify, disorder uint64, err error) {
	if err := l.account.Acked(0, 0, l.n); err != nil {
		return v, 0, err
	}
	v = l.account.Verify()
	disorder, v.Reordered, v.Early = v.Reordered, 0, l.early
	return v, disorder, nil
}

// scheduled is the result of scheduling messages.
type scheduled struct {
	acked   uint64
	tickets uint64 // of them, those that were given a ticket; the others were due already
	elapsed time.Duration
	latency gauge.Histogram // from send to acknowledgement, for one in latencyEvery messages
}

// schedule sends n messages, one per frame, with the times that due returns, and waits for all responses. The client
// sends overdue messages without a delay.
//
// Errors: the first refusal, with the partial result.
func (s *stage) schedule(ctx context.Context, payloads *Payloads, n uint64, due func(seq uint64) int64) (done scheduled, err error) {
	add, end := s.phase("schedule", n)
	defer end()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c, err := s.open(ctx, "scheduler", func(err error) { cancel(err) })
	if err != nil {
		return done, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	producer, err := c.NewProducer(s.shape.producing()...)
	if err != nil {
		return done, err
	}
	began := time.Now()
	answered := func(ack client.Ack, err error) {
		if err != nil {
			cancel(err)
			return
		}
		if done.acked++; done.acked%progressEvery == 0 {
			add(progressEvery)
		}
		if ack.Scheduled() {
			done.tickets++
		}
	}
	value := make([]byte, s.shape.Size)
	for seq := uint64(0); seq < n && ctx.Err() == nil && err == nil; seq++ {
		payloads.Fill(value, 0, seq)
		m := client.Message{Topic: s.topic, Value: value, DeliverAt: time.Unix(0, due(seq))}
		then := answered
		if seq%latencyEvery == 0 {
			sent := time.Now()
			then = func(ack client.Ack, err error) {
				done.latency.Record(int64(time.Since(sent)))
				answered(ack, err)
			}
		}
		if s.shape.Partitions > 1 {
			m.Partition = client.Partition(uint32(seq % uint64(s.shape.Partitions)))
		}
		err = producer.Async(m, then)
	}
	if err == nil {
		err = producer.Flush(ctx)
	}
	done.elapsed = time.Since(began)
	add(done.acked % progressEvery)
	if cause := context.Cause(ctx); cause != nil {
		return done, cause
	}
	if err == nil && done.acked < n {
		err = fmt.Errorf("%w: %d of %d messages were acknowledged as scheduled", ErrFlawed, done.acked, n)
	}
	return done, err
}
