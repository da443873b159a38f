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

// NewWallClock returns a clock from now, in ns since 1970, and a monotonic time in ns; nil = now never steps.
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

// RebaseDeadline converts the deadline end, from a record written at at, to a clock that now shows now. If the clock was set
// back since the record, the duration counts from now. A deadline before its record's time was already computed with
// such a clock, because record times never decrease.
func RebaseDeadline(end uint64, at, now int64) uint64 {
	if at > now && end >= uint64(at) {
		return end - uint64(at-now)
	}
	return end
}
