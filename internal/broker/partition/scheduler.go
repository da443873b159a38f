package partition

import (
	"container/heap"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/broker/wall"
	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/base/wakeup"
)

const (
	// longestSleep bounds the scheduler's sleep while anything is pending, so that it notices a clock step.
	longestSleep = 100 * time.Millisecond
	// maxSteps bounds the partitions whose timers run at one time. Fewer slow or locked partitions delay no others.
	maxSteps = 16
)

// scheduler starts the steps that end leases, ready retries and fire delayed messages. It keeps the partitions in a
// heap by due time, so distant timers cost nothing. It takes no lock of a partition, and each step has its own goroutine.
type scheduler struct {
	changed chan struct{} // the first due time has fallen, or a step has ended

	mu      sync.Mutex   // a leaf
	armed   timerHeap    // guarded by mu: the partitions that have a timer and are not running
	running []*Partition // guarded by mu
	offset  int64        // guarded by mu: wall clock minus monotonic clock at the last clock step, ns
}

// timer is a partition's part of the scheduler.
type timer struct {
	turn sync.Mutex    // held during a step
	pace schedule.Pace // guarded by turn

	// guarded by scheduler.mu
	at      int64 // its key in the heap
	place   int   // its position in the heap plus one; 0 = it is not there
	stepped int64 // when a step ended with more due, which puts it behind the partitions that were due by then
	running bool
	stale   bool // the clock was set, and only a step corrects the due time
}

// timerHeap implements heap.Interface.
type timerHeap []*Partition

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].timer.at < h[j].timer.at }

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].timer.place, h[j].timer.place = i+1, j+1
}

func (h *timerHeap) Push(x any) {
	p := x.(*Partition)
	*h = append(*h, p)
	p.timer.place = len(*h)
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	p := (*h)[last]
	(*h)[last], p.timer.place = nil, 0
	*h = (*h)[:last]
	return p
}

// appendDue appends the partitions that are due in the subtree at position i.
func (h timerHeap) appendDue(dst []*Partition, i int, now int64) []*Partition {
	if i >= len(h) || h[i].timer.at > now {
		return dst
	}
	dst = h.appendDue(append(dst, h[i]), 2*i+1, now)
	return h.appendDue(dst, 2*i+2, now)
}

// arm must follow every change of state.due, and the retirement of a partition.
func (c *scheduler) arm(p *Partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.place(p)
}

// place moves p to its position in the heap, or removes it. mu is held.
func (c *scheduler) place(p *Partition) {
	t := &p.timer
	due := p.state.due.Load()
	if t.running || due == math.MaxInt64 || p.served.Retired() {
		if t.place != 0 {
			heap.Remove(&c.armed, t.place-1)
		}
		t.stepped = 0
		return
	}
	first := c.first()
	t.at = max(due, t.stepped)
	if t.stale {
		t.at = 0
	}
	if t.place == 0 {
		heap.Push(&c.armed, p)
	} else {
		heap.Fix(&c.armed, t.place-1)
	}
	if t.at < first {
		wakeup.Send(c.changed)
	}
}

// first is when the first armed partition is due. mu is held.
func (c *scheduler) first() int64 {
	if len(c.armed) == 0 {
		return math.MaxInt64
	}
	return c.armed[0].timer.at
}

// readClock returns the time. After a clock step it makes all partitions due. mu is held.
func (c *scheduler) readClock(clock *wall.Clock) int64 {
	now, offset := clock.Read()
	if wall.WasSet(offset - c.offset) {
		c.offset = offset
		for _, p := range slices.Concat(c.armed, c.running) {
			p.timer.stale, p.timer.at = true, 0
		}
	}
	return now
}

// start marks the partitions that are due as running, as far as there is room, and appends them to dst. It also
// returns how long the scheduler may sleep; 0 = until it is woken.
func (c *scheduler) start(clock *wall.Clock, dst []*Partition) ([]*Partition, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock(clock)
	for len(c.running) < maxSteps && c.first() <= now {
		p := heap.Pop(&c.armed).(*Partition)
		p.timer.running = true
		c.running = append(c.running, p)
		dst = append(dst, p)
	}
	if len(c.armed) == 0 || len(c.running) == maxSteps {
		return dst, 0
	}
	return dst, min(longestSleep, time.Duration(c.first()-now))
}

// finish arms a partition that start returned again.
func (c *scheduler) finish(p *Partition, now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.running) == maxSteps {
		wakeup.Send(c.changed)
	}
	i := slices.Index(c.running, p)
	c.running = slices.Delete(c.running, i, i+1)
	p.timer.running = false
	if p.state.due.Load() <= now {
		p.timer.stepped = now
	}
	c.place(p)
}

// beginStep reports whether p needs a step now, and how many partitions are running.
func (c *scheduler) beginStep(p *Partition, now int64) (needed bool, running int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	needed = p.timer.stale || p.state.due.Load() <= now
	p.timer.stale, p.timer.stepped = false, 0
	return needed, len(c.running)
}

// RunScheduler runs the timers that are due, until ctx ends.
func (rt *Runtime) RunScheduler(ctx context.Context) {
	c := rt.scheduler
	var steps sync.WaitGroup
	defer steps.Wait()
	steps.Go(func() { rt.suspension.Run(ctx.Done()) })
	alarm := time.NewTimer(0)
	defer alarm.Stop()
	var due []*Partition
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.changed:
		case <-alarm.C:
		}
		var wait time.Duration
		due, wait = c.start(rt.Clock, due[:0])
		for _, p := range due {
			steps.Go(func() {
				if _, pause := p.runTimers(); p.state.due.Load() <= rt.Now() {
					_ = sleep.For(ctx, pause) // the loop above sees the end of ctx
				}
				c.finish(p, rt.Now())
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
func (rt *Runtime) Due() int64 {
	c := rt.scheduler
	c.mu.Lock()
	defer c.mu.Unlock()
	first := c.first()
	for _, p := range c.running {
		first = min(first, p.state.due.Load())
	}
	return first
}

// Tick does one step in every partition that is due, and reports whether more is due. It may run beside RunScheduler,
// and then waits for the steps that have begun.
func (rt *Runtime) Tick() (more bool) {
	c := rt.scheduler
	c.mu.Lock()
	now := c.readClock(rt.Clock)
	due := c.armed.appendDue(slices.Clone(c.running), 0, now)
	c.mu.Unlock()
	for _, p := range due {
		again, _ := p.runTimers()
		c.arm(p)
		more = more || again
	}
	return more
}
