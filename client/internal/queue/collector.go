package queue

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// This file collects the jobs of WorkMany into sets. There is one worker for each job that the sets can hold, and its
// handler joins a set and waits for that set's outcome. So every job keeps its own lease and settlement.

const (
	// SetBytes is the size of messages at which a set takes no more.
	SetBytes = 16 << 20
	// retryWait bounds the wait of a set of retries. They come from one response, so they have all arrived already.
	retryWait = time.Millisecond
	// maxTurnWait is how long a set waits for the running ones to end. Then its jobs are released for other consumers.
	maxTurnWait = time.Minute
)

// errNotStarted releases a job whose set has not started.
var errNotStarted = Verdict(protocol.SettleRelease, 0, errors.New("its set did not start"))

// SetConfig configures the sets of WorkMany. All fields are required.
type SetConfig struct {
	Size        int
	Wait        time.Duration
	Concurrency int
	Handler     func(ctx context.Context, set []*Delivery) error
}

// Collector forms and runs the sets of one call of WorkMany.
type Collector struct {
	// immutable
	cfg     SetConfig
	workers *workerGroup
	turns   chan struct{} // has an element for each running set
	sets    sync.WaitGroup

	// guarded by mu
	mu   sync.Mutex
	open map[setKey]*set // the sets that take more jobs

	// guarded by workers.mu
	blocked int // hung handlers that keep their turn
}

// setKey is equal for jobs that may share a set. It is zero for first deliveries.
type setKey struct {
	response uint32
	attempt  int
}

// set is the jobs of one call of the handler.
type set struct {
	key  setKey
	full chan struct{} // closed when it takes no more jobs

	// guarded by the Collector's mu until the set is full
	members []*member
	bytes   int
}

// member is a job in a set.
type member struct {
	d       *Delivery
	ctx     context.Context
	outcome chan error // capacity 1
}

// NewCollector returns a Collector for one call of its Work.
func NewCollector(cfg SetConfig) *Collector {
	return &Collector{cfg: cfg, turns: make(chan struct{}, cfg.Concurrency), open: map[setKey]*set{}}
}

// Work is like the function Work, with a handler that calls Join.
func (c *Collector) Work(ctx context.Context, peer *wire.Peer, cfg *Config, handler Handler) (unfinished []*Delivery, err error) {
	c.workers = &workerGroup{handler: handler, size: c.cfg.Size * c.cfg.Concurrency, calls: c.cfg.Concurrency, collector: c}
	return c.workers.run(ctx, peer, cfg)
}

// Join adds a job to a set, and returns the set's outcome. ctx is the context of the job's handler.
func (c *Collector) Join(ctx context.Context, d *Delivery) error {
	m := &member{d: d, ctx: ctx, outcome: make(chan error, 1)}
	d.from.setWaiting(d)
	c.add(m)
	return <-m.outcome
}

// add puts m into the open set of its kind, or into a new one.
func (c *Collector) add(m *member) {
	key, limit := c.placeOf(m.d)
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.open[key]
	if s == nil || limit == 1 {
		s = &set{key: key, full: make(chan struct{})}
		if limit > 1 {
			c.open[key] = s
		}
		c.sets.Go(func() { c.serve(s) })
	}
	s.members = append(s.members, m)
	s.bytes += len(m.d.Key) + len(m.d.Headers) + len(m.d.Value)
	if len(s.members) >= limit || s.bytes >= SetBytes {
		c.seal(s)
	}
}

// placeOf returns which jobs d may share a set with, and how large that set may be.
//
// The broker makes its responses smaller near the queue's limit on attempts, and sends a last attempt alone, so retries
// of different responses stay apart. It does neither for a queue without a limit, or for a job's own limit. So each
// failed attempt also quarters the set, and a job with its own limit shares only a first attempt that is not its last.
func (c *Collector) placeOf(d *Delivery) (key setKey, limit int) {
	ownLimit := flow.MaxAttempts(d.Headers)
	switch {
	case ownLimit == 1, ownLimit > 0 && d.Attempt > 1:
		return setKey{}, 1
	case d.Attempt <= 1:
		return setKey{}, c.cfg.Size
	}
	failures := d.Attempt - 1
	return setKey{d.response, d.Attempt}, max(1, c.cfg.Size>>(2*failures))
}

// seal makes s take no more jobs. It is idempotent. The caller holds mu.
func (c *Collector) seal(s *set) {
	if c.open[s.key] == s {
		delete(c.open, s.key)
	}
	select {
	case <-s.full:
	default:
		close(s.full)
	}
}

// serve is the goroutine of a set. It gives every member an outcome.
func (c *Collector) serve(s *set) {
	c.awaitJobs(s, c.cfg.Wait)
	hasTurn := c.awaitTurn() // the set goes on filling meanwhile
	if hasTurn {
		defer func() { <-c.turns }()
		c.awaitJobs(s, c.workers.c.refillWait())
	}
	c.mu.Lock()
	c.seal(s)
	c.mu.Unlock()
	stopping := c.workers.running.Err() != nil
	if stopping {
		c.workers.c.stop() // unsubscribe first, or the released jobs would come back
	}
	if stopping || !hasTurn {
		c.finishAll(s.members, errNotStarted)
		return
	}
	c.run(s.members)
}

// awaitJobs waits until s is full, the wait is over, or work stops.
func (c *Collector) awaitJobs(s *set, wait time.Duration) {
	if s.key.attempt > 1 {
		wait = min(wait, retryWait)
	}
	select {
	case <-s.full:
	case <-time.After(wait):
	case <-c.workers.c.done: // the consumer has failed
	case <-c.workers.running.Done():
	}
}

// awaitTurn waits until fewer than SetConfig.Concurrency sets run, and reports whether it has taken a turn.
func (c *Collector) awaitTurn() bool {
	select {
	case c.turns <- struct{}{}:
		return true
	case <-time.After(maxTurnWait):
	case <-c.workers.c.done:
	case <-c.workers.running.Done():
	}
	return false
}

func (c *Collector) finishAll(members []*member, err error) {
	c.workers.c.endSet(len(members))
	for _, m := range members {
		m.outcome <- err
	}
}

// setWaiting keeps the lease of d while it waits for its set, whatever Config.Extend says.
func (c *consumer) setWaiting(d *Delivery) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d.waitsForSet = true
}
