package backup

import (
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

const (
	// ClockTolerance is the largest error of a clock that is not reported.
	ClockTolerance = time.Minute
	// longPause is the shortest time without a backup that is reported.
	longPause = time.Hour
)

// steadyClock gives backupstore.Stamp.Steady. It uses the monotonic clock, which setting the time does not affect.
type steadyClock struct {
	origin  time.Time // what it showed at its start
	started time.Time
}

func (c steadyClock) now() time.Time { return c.origin.Add(time.Since(c.started)) }

// clockWatch compares the times of the cuts with the other clocks.
type clockWatch struct {
	cut, steady time.Time // of the previous cut
	running     bool      // this process has made that cut
	disagreed   bool      // this machine's clock differed from it
}

// observe compares the time of a cut with the backup's own clocks, and returns warnings if the source's clock has
// jumped or differs from this machine's. Restores select points by time, so the operator should know. This machine's
// clock showed began before the cut, and ended after it.
func (w *clockWatch) observe(cut, steady, began, ended time.Time) (warnings []string) {
	// jump is how much further the source's clock has moved than the steady clock since the last cut.
	jump := cut.Sub(w.cut) - steady.Sub(w.steady)
	switch {
	case jump < -ClockTolerance:
		warnings = append(warnings, "the source's clock has gone back by "+display.Span(-jump)+"; some points have wrong times, so choose with backups ls")
	// Before this process's first cut, the difference may only be time without a backup.
	case w.running && jump > ClockTolerance:
		warnings = append(warnings, "the source's clock has jumped ahead by "+display.Span(jump)+"; that time does not count toward --keep")
	case jump > longPause:
		warnings = append(warnings, "the last point is "+display.Span(jump)+" old, or a clock is wrong; that time does not count toward --keep")
	}
	difference := max(began.Sub(cut), cut.Sub(ended))
	disagrees := difference > ClockTolerance
	if disagrees && !w.disagreed {
		warnings = append(warnings, "this machine's clock differs from the brokers' by "+display.Span(difference)+"; points have the brokers' time")
	}
	*w = clockWatch{cut: cut, steady: steady, running: true, disagreed: disagrees}
	return warnings
}
