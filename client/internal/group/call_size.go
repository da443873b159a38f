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
	// The time of a single record does not say how much of it is overhead, so a second size is tried.
	needsProbe := records == 1 && took > 2*s.lastTook
	s.estimateOverhead(records, took)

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
	if needsProbe {
		s.limit = max(s.limit, firstCallRecords)
	}
}

// estimateOverhead extends the line through this call and the last one to a call without records. If the handler's
// speed has changed between them, the result is wrong, but changes the size, so that the next call corrects it.
func (s *callSize) estimateOverhead(records int, took time.Duration) {
	if records != s.lastRecords {
		each := (took - s.lastTook) / time.Duration(records-s.lastRecords)
		s.overhead = max(took-each*time.Duration(records), 0)
	}
	s.overhead = min(s.overhead, took, s.lastTook)
	s.lastRecords, s.lastTook = records, took
}

// The number of full calls that must succeed before a sizeCeiling doubles.
const (
	minCeilingPatience = 4
	maxCeilingPatience = 256
)

// sizeCeiling keeps calls below a size that has failed, because the handler's target may refuse large requests. It
// tries twice the size now and then, and less often each time that fails. The zero value sets no limit.
type sizeCeiling struct {
	limit    int  // 0 = none
	patience int  // full calls between two raises
	full     int  // those that have succeeded since the last change
	raised   bool // no full call has succeeded since limit was doubled
	outage   bool // a single record has failed, and no call has succeeded since
}

// apply returns the size of a call that would otherwise have that many records.
func (s *sizeCeiling) apply(records int) int {
	if s.limit == 0 {
		return records
	}
	return min(records, s.limit)
}

// fail takes in a call that has failed. If even a single record fails, the size was not the cause.
func (s *sizeCeiling) fail(records int) {
	if records <= 1 || s.outage {
		*s = sizeCeiling{outage: true}
		return
	}
	patience := s.patience
	if s.raised {
		patience *= 2
	}
	*s = sizeCeiling{limit: (records + 1) / 2, patience: min(max(patience, minCeilingPatience), maxCeilingPatience)}
}

// succeed takes in a call that has succeeded.
func (s *sizeCeiling) succeed(records int) {
	s.outage = false
	if s.limit == 0 || records < s.limit {
		return
	}
	if s.raised { // what failed before works now, so the limit grows with each call
		s.patience = 1
	}
	s.full, s.raised = s.full+1, false
	if s.full >= s.patience {
		s.limit, s.full, s.raised = 2*s.limit, 0, true
	}
}
