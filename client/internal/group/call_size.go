package group

import (
	"math"
	"time"
)

const (
	firstCallRecords = 2   // until the handler's speed is known
	maxCallGrowth    = 128 // a few records may be cheaper than the rest
	callsPerHold     = 5   // a call should take at most this fraction of Config.Hold
	callsPerDrain    = 3   // and of drainTimeout
)

// callSize limits the records of Work's calls, so that a handler that is slow for each record exceeds neither
// Config.Hold nor drainTimeout when it falls behind.
type callSize struct {
	limit int

	// overhead is what a call takes whatever it gets, such as a load into a warehouse. Calls that are sized to take
	// less would only make the handler fall behind.
	overhead time.Duration

	lastRecords int
	lastTook    time.Duration
}

// adapt takes in a successful call. If its time was mostly overhead, each larger call corrects the estimate.
func (s *callSize) adapt(records int, took, hold time.Duration) {
	if records == 0 {
		return
	}
	smaller := 4*records <= 3*s.lastRecords
	noFaster := took >= s.lastTook-s.lastTook/10
	if smaller && noFaster || took < s.overhead {
		s.overhead = took
	}
	s.lastRecords, s.lastTook = records, took

	target := max(drainTimeout/callsPerDrain, s.overhead+s.overhead/2)
	if hold > 0 {
		target = min(target, hold/callsPerHold)
	}
	fitting := float64(records) * float64(target) / float64(max(took, 1))
	if took < target {
		fitting = math.Ceil(fitting) // or a small call would never grow
	}
	trusted := max(s.limit, records*maxCallGrowth)
	s.limit = max(int(min(fitting, float64(trusted), maxCallRecords)), 1)
}
