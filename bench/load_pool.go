package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// workerPool is a set of consumers that tracks when all expected messages are settled. It has either queue workers, which
// pass each delivery to see and ack it, or one stream reader. A message is settled when its ack is confirmed or its
// record is read.
//
//	connectWorkers → work ─ workers start → during: publish, expect(n), await → workers end ─ settled, account
//
// Ownership: one goroutine; the callbacks of the workers touch what is atomic or under a mu.
type workerPool struct {
	// immutable
	*stage
	workers []*worker
	add     func(uint64)  // progress
	full    chan struct{} // capacity 1: all that are expected are settled

	// set before the workers start
	cancel context.CancelCauseFunc

	// atomic
	settled atomic.Uint64
	want    atomic.Uint64 // expected; math.MaxUint64 = not known yet
}

// worker is one consumer.
type worker struct {
	// immutable
	pool  *workerPool
	conn  *client.Client
	queue *client.Queue // nil = reads the stream
	see   func(partition int, value []byte)
	every uint64 // sampling interval of ack latencies

	// owned by the goroutine of the loop
	handed uint64
	first  time.Time // of its first message

	// guarded by mu: callbacks run on the goroutine that reads responses
	mu      sync.Mutex
	latency gauge.Histogram // from the call that acks to its response
	last    time.Time       // of the latest timed ack, or of the final ack
	untold  uint64          // settled messages not yet reported as progress
	failure error
}

// errServed stops the consumers when all messages are settled.
var errServed = errors.New("bench: everything is settled")

const (
	// progressInterval is the interval of checks for progress.
	progressInterval = 200 * time.Millisecond
	// drainTimeout limits the final wait for outstanding responses, which only a failed run has.
	drainTimeout = time.Second
)

// connectWorkers connects the workers of a queue. see returns the message callback of worker i.
func (s *stage) connectWorkers(ctx context.Context, q *QueueShape, subscription string, see func(i int) (func(int, []byte), error)) (_ *workerPool, err error) {
	c := s.newPool()
	options := []client.QueueOption{client.NoCreate(), client.Prefetch(q.Prefetch), client.DrainTimeout(drainTimeout)}
	every := uint64(latencyEvery)
	if q.Single {
		options, every = append(options, raw.NoSettleBatching()), 1
	}
	for i := range q.Workers {
		w := &worker{pool: c, every: every}
		w.conn, err = s.open(ctx, fmt.Sprintf("worker-%d", i), func(err error) { c.fail(err) })
		if err != nil {
			return nil, errors.Join(err, c.disconnect())
		}
		c.workers = append(c.workers, w)
		w.queue, err = w.conn.Queue(s.topic, subscription, append(options, client.Holder(fmt.Sprintf("bench-worker-%d", i)))...)
		if err == nil {
			w.see, err = see(i)
		}
		if err != nil {
			return nil, errors.Join(err, c.disconnect())
		}
	}
	return c, nil
}

// tail is a pool of one reader of the stream.
func (s *stage) tail(see func(int, []byte)) *workerPool {
	c := s.newPool()
	c.workers = []*worker{{pool: c, see: see}}
	return c
}

func (s *stage) newPool() *workerPool {
	c := &workerPool{stage: s, add: func(uint64) {}, full: make(chan struct{}, 1), cancel: func(error) {}}
	c.want.Store(math.MaxUint64)
	return c
}

// disconnect disconnects the workers.
func (c *workerPool) disconnect() (err error) {
	for _, w := range c.workers {
		if w.conn != nil {
			err = errors.Join(err, w.conn.Close())
		}
	}
	return err
}

func (c *workerPool) fail(err error) { c.cancel(err) }

// expect sets the number of expected messages, which may not be known until publishing ends.
func (c *workerPool) expect(n uint64) {
	c.want.Store(n)
	c.settle(0)
}

// settle counts n messages as settled.
func (c *workerPool) settle(n uint64) (last bool) {
	if c.settled.Add(n) < c.want.Load() {
		return false
	}
	concurrent.Wake(c.full)
	return true
}

// work runs the workers until during returns, then stops them and waits for outstanding acks.
//
// Errors: of during, or the first of a worker or of an ack.
func (c *workerPool) work(ctx context.Context, during func(context.Context) error) error {
	ctx, c.cancel = context.WithCancelCause(ctx)
	defer c.cancel(nil)
	var group sync.WaitGroup
	for _, w := range c.workers {
		group.Go(func() { c.cancel(w.consume(ctx)) })
	}
	err := during(ctx)
	if err == nil {
		err = errServed
	}
	c.cancel(err)
	group.Wait()
	if cause := context.Cause(ctx); !errors.Is(cause, errServed) {
		return cause
	}
	for _, w := range c.workers {
		c.add(w.untold)
		if w.failure != nil {
			return w.failure
		}
	}
	return nil
}

// await waits until all expected messages are settled and none remain, or until progress stalls, when the missing ones
// count as lost. from is the time by which progress must start. left returns the number of messages that the broker
// still holds for the pool, which may be duplicates.
func (c *workerPool) await(ctx context.Context, from time.Time, left func(context.Context) (uint64, error)) error {
	ticker := time.NewTicker(progressInterval)
	defer ticker.Stop()
	seen, moved := c.settled.Load(), from
	for {
		select {
		case <-c.full:
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		settled, now := c.settled.Load(), time.Now()
		if settled != seen {
			seen, moved = settled, now
		}
		if settled >= c.want.Load() {
			if n, err := left(ctx); err != nil || n == 0 {
				return err
			}
		}
		if now.Sub(moved) > arrivalPatience {
			return nil
		}
	}
}

// consume takes messages until ctx ends.
func (w *worker) consume(ctx context.Context) error {
	if w.queue == nil {
		return w.read(ctx)
	}
	for d, err := range w.queue.Deliveries(ctx) {
		if err != nil {
			return errors.Join(context.Cause(ctx), fmt.Errorf("after %d %s: %w", w.handed, display.Plural(w.handed, "delivery", "deliveries"), err))
		}
		if w.handed == 0 {
			w.first = time.Now()
		}
		w.handed++
		w.see(int(d.Partition), d.Value)
		answered := w.answered
		if w.handed%w.every == 0 {
			sent := time.Now()
			answered = func(err error) { w.timed(sent, err) }
		}
		if err := d.AckAsync(answered); err != nil {
			return fmt.Errorf("ack of %v: %w", d, err)
		}
	}
	return context.Cause(ctx)
}

// read reads the stream until ctx ends.
func (w *worker) read(ctx context.Context) error {
	r := reader{topic: w.pool.topic, add: func(uint64) {}, see: func(partition int, _ uint64, value []byte) {
		if w.handed == 0 {
			w.first = time.Now()
		}
		w.handed++
		w.see(partition, value)
		w.answered(nil)
	}}
	return r.read(ctx, w.pool.Bench, "tail")
}

// answered is the callback of an ack.
func (w *worker) answered(err error) { w.timed(time.Time{}, err) }

// timed is the callback of an ack with its start time; zero = not sampled.
func (w *worker) timed(sent time.Time, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		if w.failure == nil {
			w.failure = err
		}
		w.pool.fail(err)
		return
	}
	open := w.pool.want.Load() == math.MaxUint64 // any ack may turn out to be the last one
	if last := w.pool.settle(1); last || open || !sent.IsZero() {
		w.last = time.Now()
		if !sent.IsZero() {
			w.latency.Record(int64(w.last.Sub(sent)))
		}
	}
	if w.untold++; w.untold == progressEvery {
		w.pool.add(w.untold)
		w.untold = 0
	}
}

// span is from the first message that any worker was given to the last response.
func (c *workerPool) span() (first, last time.Time) {
	for _, w := range c.workers {
		if w.handed > 0 && (first.IsZero() || w.first.Before(first)) {
			first = w.first
		}
		if w.last.After(last) {
			last = w.last
		}
	}
	return first, last
}

// handed is how many messages the workers were given.
func (c *workerPool) handed() (n uint64) {
	for _, w := range c.workers {
		n += w.handed
	}
	return n
}

// subscribe makes the subscription of a run. It begins at the end of the topic, has no dead
// letters, and lets each worker hold its prefetch.
func (s *stage) subscribe(ctx context.Context, q *QueueShape) (name string, err error) {
	if name, err = newName("bench-"); err != nil {
		return "", err
	}
	spec := protocol.SubscriptionSpec{Name: name, From: protocol.End, DeadLetter: protocol.NoDeadLetter}
	raise := func(id protocol.SettingID, n int) {
		if row := id.Spec(); uint64(n) > row.Default {
			spec.Settings = append(spec.Settings, protocol.Setting{ID: id, Value: min(uint64(n), row.Max)})
		}
	}
	raise(protocol.SettingMaxInFlight, q.Prefetch*q.Workers)
	raise(protocol.SettingConsumerInFlight, q.Prefetch)
	_, err = s.admin.CreateSubscription(ctx, s.topic, spec, false)
	return name, err
}

// unsubscribe removes the subscription even if the run failed or ctx ended, so that a kept topic accumulates no
// backlog. The run's error, err, takes precedence.
func (s *stage) unsubscribe(ctx context.Context, name string, err error) error {
	if s.own {
		return err // it is deleted with the topic
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unsubscribeTimeout)
	defer cancel()
	failed := s.admin.DeleteSubscription(ctx, s.topic, name)
	if err == nil {
		err = failed
	}
	return err
}

// unsubscribeTimeout bounds the removal of a subscription.
const unsubscribeTimeout = 2 * time.Second
