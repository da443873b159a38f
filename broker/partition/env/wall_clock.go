package env

import "time"

// WallClock pairs the wall clock with a monotonic clock to detect its steps.
//
// Ownership: immutable, safe for concurrent use.
type WallClock struct {
	now     func() int64
	elapsed func() int64
	opened  int64 // now − elapsed when it was made, ns
}

// NewWallClock returns a clock that reads the wall time from now, in ns since 1970, and a monotonic time from elapsed,
// in ns. If elapsed is nil, the wall time is assumed never to step.
func NewWallClock(now, elapsed func() int64) *WallClock {
	c := &WallClock{now: now, elapsed: elapsed}
	_, c.opened = c.Read()
	return c
}

// Read returns the wall time, and how far it is ahead of the elapsed time.
func (c *WallClock) Read() (now, offset int64) {
	now = c.now()
	if c.elapsed != nil {
		offset = now - c.elapsed()
	}
	return now, offset
}

// Steady returns the wall time at NewWallClock plus the elapsed time. It never steps.
func (c *WallClock) Steady() int64 {
	if c.elapsed == nil {
		return c.now()
	}
	return c.opened + c.elapsed()
}

// ClockWasSet reports whether a change of the clock's offset is a step rather than slewing: a second or more.
func ClockWasSet(by int64) bool { return by <= -int64(time.Second) || by >= int64(time.Second) }

// RebaseDeadline corrects a deadline from the log for a clock that was set back. end is the deadline, at is the time of
// its record, and now is the present time. If now is before at, the deadline keeps its duration, counted from now. A
// deadline that is before its own record's time is left alone: record times never decrease, so it was already computed
// with the clock set back.
func RebaseDeadline(end uint64, at, now int64) uint64 {
	if at > now && end >= uint64(at) {
		return end - uint64(at-now)
	}
	return end
}
