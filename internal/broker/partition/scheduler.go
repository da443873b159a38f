package partition

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/broker/wall"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// longestSleep bounds the scheduler's sleep while anything is pending, so that it notices a clock step.
	longestSleep = 100 * time.Millisecond
	// tickItems bounds the leases and retries that one step ends.
	tickItems = 1000
	// retryPause is the pause after an append of due messages or dead letters failed.
	retryPause = time.Second
)

// scheduler ends leases, readies retries and fires delayed messages. It sleeps until the earliest armed partition is
// due, so other partitions cost nothing. It works off a burst in steps, pausing for longer than each step took.
type scheduler struct {
	armed *wait.Pool[*Partition]

	turn   sync.Mutex    // held during a step
	offset int64         // guarded by turn: wall clock minus monotonic clock at the last clock step, ns
	pace   schedule.Pace // guarded by turn
}

// next is when the first armed partition is due. It disarms partitions with nothing pending.
func (c *scheduler) next() int64 {
	first := int64(math.MaxInt64)
	c.armed.Keep(func(p *Partition) bool {
		due := p.state.due.Load()
		if due == math.MaxInt64 || p.gone.Load() != nil {
			return false
		}
		first = min(first, due)
		return true
	})
	return first
}

// due lists the armed partitions that are due; after a clock step, all of them, because their times are stale.
func (c *scheduler) due(now, offset int64) (list []*Partition) {
	set := wall.WasSet(offset - c.offset)
	if set {
		c.offset = offset
	}
	c.armed.Keep(func(p *Partition) bool {
		if set || p.state.due.Load() <= now {
			list = append(list, p)
		}
		return true
	})
	return list
}

// RunScheduler calls Tick whenever something is due, until ctx ends.
func (rt *Runtime) RunScheduler(ctx context.Context) {
	sleep := time.NewTimer(0)
	defer sleep.Stop()
	for {
		wait := longestSleep
		first := rt.scheduler.next()
		if first != math.MaxInt64 {
			wait = min(wait, time.Duration(max(0, first-rt.Now())))
		}
		sleep.Reset(wait)
		if first == math.MaxInt64 {
			sleep.Stop()
		}
		select {
		case <-ctx.Done():
			return
		case <-rt.scheduler.armed.Filled:
			continue
		case <-sleep.C:
		}
		for {
			more, pause := rt.Tick()
			if !more || ctx.Err() != nil {
				break
			}
			sleep.Reset(pause)
			select {
			case <-ctx.Done():
				return
			case <-sleep.C:
			}
		}
	}
}

// Due is when the next timer of any partition is due, in ns since 1970; math.MaxInt64 if there is none.
func (rt *Runtime) Due() int64 { return rt.scheduler.next() }

// Tick does one step in every partition that is due. It reports whether more is due and how long to pause first.
func (rt *Runtime) Tick() (more bool, pause time.Duration) {
	c := rt.scheduler
	c.turn.Lock()
	defer c.turn.Unlock()
	now, offset := rt.Clock.Read()
	for _, p := range c.due(now, offset) {
		again, err := p.step(now)
		if p.Failed(err) {
			rt.Counts.ClockErrors.Add(1)
			p.late(now, err)
		} else if err != nil {
			p.state.due.Store(math.MaxInt64) // the next leader runs the timers
		}
		more = more || again
	}
	return more, c.pace.End(time.Duration(rt.Now() - now))
}

// late postpones the partition's timers after a failed append.
func (p *Partition) late(now int64, err error) {
	if p.state.late.Swap(now) == 0 {
		p.rt.Log.Error("due messages are late", "topic", p.topic.Name(), "partition", p.number, "error", err)
	}
	p.state.due.Store(now + int64(retryPause))
}

// step ends leases, readies retries and fires delayed messages that are due.
func (p *Partition) step(now int64) (more bool, err error) {
	log, err := p.ready()
	if err != nil {
		p.state.due.Store(math.MaxInt64)
		return false, nil // reported when the log could not be opened or was closed
	}
	ready, more, err := p.endLeases(log, now)
	for _, q := range ready {
		q.refresh(true)
	}
	if err != nil {
		return false, err
	}
	if more {
		p.rt.scheduler.pace.Full = true
	}
	again, err := p.fire(now)
	if err == nil {
		more = more || again
		again, err = p.fireCron(log)
	}
	if err == nil {
		p.state.late.Store(0)
	}
	return more || again, err
}

// endLeases processes the lease and retry timers that are due, and lists the queues that then have ready messages.
func (p *Partition) endLeases(log *storage.Log, now int64) (ready []*queueState, more bool, err error) {
	st, err := p.openStateForChange(log)
	if err != nil {
		return nil, false, err
	}
	defer p.unlockStateAll()
	built := st.built
	for _, q := range st.queues {
		if q == st.twins.letters && st.twins.stale() {
			q.advanceAndExpire(log, now)
		} else if q.next() > now {
			continue
		}
		q.limiter.waiting = q.limiter.waiting && q.limiter.wake > now
		q.machine.Mark = p.deadLetterMark(q)
		st.record.Generation = q.generation
		again := q.machine.Tick(now, tickItems, &st.record)
		if len(st.record.Items) > 0 { // their holders were consumers until now
			p.topic.SubscriptionUsed(q.generation)
		}
		_, able, err := p.appendSettled(log, q)
		if err != nil {
			return ready, false, err
		}
		if able {
			ready = append(ready, q)
		}
		more = more || again
	}
	if st.built != built {
		return nil, true, nil
	}
	return ready, more, nil
}
