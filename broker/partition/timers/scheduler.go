// Package timers runs the steps of all partitions of a node when they are due.
package timers

import (
	"container/heap"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/platform"
)

const (
	// longestSleep bounds the scheduler's sleep while anything is pending, so that it notices a clock step.
	longestSleep = 100 * time.Millisecond
	// maxSteps bounds the partitions whose timers run at one time. Fewer slow or locked partitions delay no others.
	maxSteps = 16
)

// Scheduler starts the steps that end leases, ready retries and fire delayed messages. It keeps the partitions in a
// heap by due time, so distant timers cost nothing. It takes no lock of a partition, and each step has its own goroutine.
type Scheduler struct {
	node       *env.Node
	suspension platform.PauseDetector // of the process
	changed    chan struct{}          // the first due time has fallen, or a step has ended

	mu      sync.Mutex // a leaf
	armed   timerHeap  // guarded by mu: the partitions that have a timer and are not running
	running []*Timer   // guarded by mu
	offset  int64      // guarded by mu: wall clock minus monotonic clock at the last clock step, ns
}

// timerHeap implements heap.Interface.
type timerHeap []*Timer

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].at < h[j].at }

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].position, h[j].position = i+1, j+1
}

func (h *timerHeap) Push(x any) {
	t := x.(*Timer)
	*h = append(*h, t)
	t.position = len(*h)
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last], t.position = nil, 0
	*h = (*h)[:last]
	return t
}

// appendDue appends the timers that are due by now, from the subtree of the heap at position i, without removing them.
// The children of a timer are never due earlier, so it stops at the first one that is not due.
func (h timerHeap) appendDue(dst []*Timer, i int, now int64) []*Timer {
	if i >= len(h) || h[i].at > now {
		return dst
	}
	dst = h.appendDue(append(dst, h[i]), 2*i+1, now)
	return h.appendDue(dst, 2*i+2, now)
}

// reposition puts t at its place in the heap after its due time has changed, and wakes the scheduler if t is now the
// first. A timer that is running, has nothing due or belongs to a retired partition is taken out. A timer with work
// left from its last step queues behind those that were due by then, so that partitions take turns. mu is held.
func (c *Scheduler) reposition(t *Timer) {
	due := t.due.Load()
	if t.running || due == math.MaxInt64 || t.log.Retired() {
		if t.position != 0 {
			heap.Remove(&c.armed, t.position-1)
		}
		t.stepped = 0
		return
	}
	first := c.first()
	t.at = max(due, t.stepped)
	if t.stale {
		t.at = 0
	}
	if t.position == 0 {
		heap.Push(&c.armed, t)
	} else {
		heap.Fix(&c.armed, t.position-1)
	}
	if t.at < first {
		concurrent.Wake(c.changed)
	}
}

// first is when the first armed partition is due. mu is held.
func (c *Scheduler) first() int64 {
	if len(c.armed) == 0 {
		return math.MaxInt64
	}
	return c.armed[0].at
}

// readClock returns the time. If the system clock has been set since the last call, the due times in the heap may
// be wrong, and only a partition's own step can correct them. So all timers are then made due at once. mu is held.
func (c *Scheduler) readClock(clock *env.WallClock) int64 {
	now, offset := clock.Read()
	if env.ClockWasSet(offset - c.offset) {
		c.offset = offset
		for _, t := range slices.Concat(c.armed, c.running) {
			t.stale, t.at = true, 0
		}
	}
	return now
}

// start marks the partitions that are due as running, as far as there is room, and appends them to dst. It also
// returns how long the scheduler may sleep; 0 = until it is woken.
func (c *Scheduler) start(clock *env.WallClock, dst []*Timer) ([]*Timer, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock(clock)
	for len(c.running) < maxSteps && c.first() <= now {
		t := heap.Pop(&c.armed).(*Timer)
		t.running = true
		c.running = append(c.running, t)
		dst = append(dst, t)
	}
	if len(c.armed) == 0 || len(c.running) == maxSteps {
		return dst, 0
	}
	return dst, min(longestSleep, time.Duration(c.first()-now))
}

// finish puts a timer back in the heap after its step has run. If it still has work due, it goes behind the partitions
// that are waiting now. If all maxSteps places were taken, the scheduler is woken to use the one that is now free.
func (c *Scheduler) finish(t *Timer, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.running) == maxSteps {
		concurrent.Wake(c.changed)
	}
	i := slices.Index(c.running, t)
	c.running = slices.Delete(c.running, i, i+1)
	t.running = false
	if t.due.Load() <= now {
		t.stepped = now
	}
	c.reposition(t)
}

// beginStep reports whether t still needs a step, since its due time may have moved after it was chosen, and clears the
// marks that asked for one. It also returns how many partitions are running steps, which the caller uses to scale its
// pause.
func (c *Scheduler) beginStep(t *Timer, now int64) (needed bool, running int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	needed = t.stale || t.due.Load() <= now
	t.stale, t.stepped = false, 0
	return needed, len(c.running)
}

// Run runs the timers that are due, until ctx ends.
func (c *Scheduler) Run(ctx context.Context) {
	var steps sync.WaitGroup
	defer steps.Wait()
	steps.Go(func() { c.suspension.Run(ctx.Done()) })
	alarm := time.NewTimer(0)
	defer alarm.Stop()
	var due []*Timer
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.changed:
		case <-alarm.C:
		}
		var wait time.Duration
		due, wait = c.start(c.node.Clock, due[:0])
		for _, t := range due {
			steps.Go(func() {
				// A partition that has more due pauses first, so that its requests get their turn.
				if _, pause := t.run(); t.due.Load() <= c.node.Now() {
					_ = concurrent.Sleep(ctx, pause) // the loop above sees the end of ctx
				}
				c.finish(t, c.node.Now())
			})
		}
		clear(due)
		if wait == 0 {
			alarm.Stop()
		} else {
			alarm.Reset(wait)
		}
	}
}

// Due is when the next timer of any partition is due, in ns since 1970; math.MaxInt64 if there is none.
func (c *Scheduler) Due() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	first := c.first()
	for _, t := range c.running {
		first = min(first, t.due.Load())
	}
	return first
}

// Tick does one step in every partition that is due, and reports whether more is due. It may run beside Run,
// and then waits for the steps that have begun.
func (c *Scheduler) Tick() (more bool) {
	c.mu.Lock()
	now := c.readClock(c.node.Clock)
	due := c.armed.appendDue(slices.Clone(c.running), 0, now)
	c.mu.Unlock()
	for _, t := range due {
		again, _ := t.run()
		t.Arm()
		more = more || again
	}
	return more
}

// NewScheduler returns a Scheduler without timers.
func NewScheduler(node *env.Node) *Scheduler {
	return &Scheduler{node: node, changed: make(chan struct{}, 1)}
}

// Suspension detects that the process was frozen, while Run runs.
func (c *Scheduler) Suspension() *platform.PauseDetector { return &c.suspension }
