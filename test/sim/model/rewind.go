package model

import (
	"slices"
	"time"
)

// Rewind is a request to deliver a queue's messages from an offset again.
type Rewind struct {
	Call
	From uint64
}

// Rewinds is the history of an ordered queue that is rewound while its workers run. Its topic has one partition, from
// which nothing is removed.
type Rewinds struct {
	Sends   []*Send
	Events  map[int][]string // the values of the header that the filter matches, by number
	Filter  Filter
	Rewinds []Rewind

	Withdrawals []Call

	// By offset.
	LastStart map[uint64]time.Duration // when a handler last began
	Acks      map[uint64][]uint64      // the log indexes of the acks, according to the trace
	Rejected  map[uint64]bool          // the worker rejects these whenever it gets them
	Letters   map[uint64]int
}

// Check requires that a view which the handlers build is complete and current after every rewind.
func (h *Rewinds) Check() (v Verdict) {
	var jobs []*Send
	for _, m := range h.Sends {
		switch {
		case !m.Located:
		case !h.Filter.Matches(h.Events[m.Number]):
			v.Require(len(h.Acks[m.Offset]) == 0, "filter/other", "message %d does not match, but has run", m.Number)
		case len(h.Acks[m.Offset]) == 0:
			v.Require(false, "rewind/lost", "message %d at %v has never been acked", m.Number, m.Address)
		default:
			h.checkRuns(&v, m)
			jobs = append(jobs, m)
		}
	}
	h.checkLetters(&v)
	h.checkWithdrawals(&v, jobs)
	if h.mayBeWithdrawn(0) { // a key's replay may have ended before its newest message
		return v
	}
	for _, older := range jobs {
		for _, newer := range jobs {
			if older.Key == newer.Key && older.Offset < newer.Offset {
				v.Require(slices.Max(h.Acks[older.Offset]) <= slices.Max(h.Acks[newer.Offset]), "rewind/order",
					"message %d was acked last after %d, which is newer and has its key", older.Number, newer.Number)
			}
		}
	}
	return v
}

// checkRuns requires that each confirmed rewind has replayed m if it covers it, and that nothing else has.
func (h *Rewinds) checkRuns(v *Verdict, m *Send) {
	mostAcks := 1
	for _, r := range h.Rewinds {
		if m.Offset < r.From || r.Outcome == Refused {
			continue
		}
		mostAcks++
		if r.Outcome == Done && m.DoneBefore(r.Start) && !h.mayBeWithdrawn(r.Start) {
			v.Require(h.LastStart[m.Offset] >= r.Start, "rewind/replay", "message %d at %v has not run since the rewind of %v", m.Number, m.Address, r.Start)
		}
	}
	acks := len(h.Acks[m.Offset])
	v.Require(acks <= mostAcks, "rewind/once", "message %d at %v was acked %d times, but %d rewinds cover it", m.Number, m.Address, acks, mostAcks-1)
}
