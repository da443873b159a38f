package delaystate

import "time"

const (
	// ShortestPause and LongestPause bound the pause between two steps of background work.
	ShortestPause = 200 * time.Microsecond
	LongestPause  = 10 * time.Millisecond
	// pauseFactor is the ratio of a pause to its step during a burst. The burst is already late, so it leaves most of
	// the processor and the disk to other work.
	pauseFactor = 4
	// burstSteps is the number of consecutive full steps that counts as a burst. Fewer may be the result of a short
	// stall of the machine.
	burstSteps = 64
)

// Pace computes the pause between the steps that release due messages. It is short for any steady rate, and
// proportional to the steps during a large burst.
//
// Ownership: one goroutine at a time. The zero value is ready.
type Pace struct {
	Full  bool // the current step had more work than fits in one
	Crowd bool // the current step is part of a large burst, regardless of earlier steps
	row   int  // consecutive full steps up to the last one
}

// End ends a step of the given duration, and returns the pause after it.
func (p *Pace) End(took time.Duration) time.Duration {
	// row counts consecutive full steps. From burstSteps on, the pause grows with the step's duration, which leaves
	// time for other work. Crowd says at once that this is such a burst.
	p.row++
	if p.Crowd {
		p.row = burstSteps
	} else if !p.Full {
		p.row = 0
	}
	p.Full, p.Crowd = false, false
	if p.row < burstSteps {
		return ShortestPause
	}
	return min(max(pauseFactor*took, ShortestPause), LongestPause)
}
