package timers

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
)

// Step does a bounded amount of a partition's work that is due, and reports whether more is.
type Step func(now int64, pace *delaystate.Pace) (more bool, err error)

// Timer is a partition's part of the scheduler.
type Timer struct {
	// immutable
	scheduler *Scheduler
	log       *partlog.Log
	step      Step

	due  atomic.Int64 // ns since 1970; MaxInt64 = never
	late atomic.Int64 // when a step last failed; 0 = it succeeded

	turn sync.Mutex      // held during a step
	pace delaystate.Pace // guarded by turn

	// guarded by Scheduler.mu
	at       int64 // its key in the heap
	position int   // its position in the heap plus one; 0 = it is not there
	stepped  int64 // when a step ended with more due, which puts it behind the partitions that were due by then
	running  bool
	stale    bool // the clock was set, and only a step corrects the due time
}

// NewTimer returns a Timer that is not due.
func (c *Scheduler) NewTimer(log *partlog.Log, step Step) *Timer {
	t := &Timer{scheduler: c, log: log, step: step}
	t.due.Store(math.MaxInt64)
	return t
}

// Due is when the next step runs, in ns since 1970; math.MaxInt64 = never.
func (t *Timer) Due() int64 { return t.due.Load() }

// SetDue changes Due, and returns its previous value. Arm must follow, but need not hold the partition's lock.
func (t *Timer) SetDue(due int64) (previous int64) { return t.due.Swap(due) }

// Late reports whether the partition's last step has failed, so that its delayed messages and retries are overdue.
// Diagnoses show that.
func (t *Timer) Late() bool { return t.late.Load() != 0 }

// Pause waits for the running step, and keeps others from starting until Resume.
func (t *Timer) Pause() { t.turn.Lock() }

// Resume ends a Pause.
func (t *Timer) Resume() { t.turn.Unlock() }

// StepNow does one step during a Pause, even if none is due.
func (t *Timer) StepNow() error {
	defer t.Arm()
	now := t.log.Node.Now()
	_, err := t.runStep(now)
	if err != nil {
		t.postpone(now, err)
	}
	return err
}

// runStep runs the partition's due work once. It stops the timer of a partition that is unavailable.
func (t *Timer) runStep(now int64) (more bool, err error) {
	if t.log.Unavailable() != nil { // reported when the log could not be opened or was closed
		t.due.Store(math.MaxInt64)
		return false, nil
	}
	more, err = t.step(now, &t.pace)
	if err == nil {
		t.late.Store(0)
	}
	return more, err
}

// Arm tells the scheduler the timer's present due time. It must be called after every change of that time, and when the
// partition is retired, which takes the timer out of the scheduler.
func (t *Timer) Arm() {
	c := t.scheduler
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reposition(t)
}

// run does one step of the partition's due work, if there still is any. It reports whether more may be due, and how
// long to pause first so that a burst does not starve other work. A failed step is tried again after a pause, unless
// the partition is closing or has a new leader. The caller arms the timer again.
func (t *Timer) run() (more bool, pause time.Duration) {
	t.turn.Lock()
	defer t.turn.Unlock()
	now := t.log.Node.Now()
	needed, running := t.scheduler.beginStep(t, now)
	if !needed {
		return false, 0
	}
	more, err := t.runStep(now)
	if t.log.Failed(t.log.Attempted(health.Timers, err)) {
		t.log.Node.Counts.ClockErrors.Add(1)
		t.postpone(now, err)
	} else if err != nil {
		t.due.Store(math.MaxInt64) // the next leader runs the timers
	}
	// The bursts of several partitions together get the share of the processor that one would get.
	took := time.Duration(t.log.Node.Now()-now) * time.Duration(max(1, running))
	return more, t.pace.End(took)
}

// postpone makes the timer try again after env.RetryPause when a step has failed with err, and marks it as late. Only
// the first failure of a series is logged.
func (t *Timer) postpone(now int64, err error) {
	if t.late.Swap(now) == 0 {
		t.log.Node.Log.Error("due messages are late", "topic", t.log.Topic.Name(), "partition", t.log.Number, "error", err)
	}
	t.due.Store(now + int64(env.RetryPause))
}
