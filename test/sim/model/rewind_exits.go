package model

import (
	"maps"
	"slices"
	"time"
)

// mayBeWithdrawn reports whether a withdrawal can have ended a rewind that was requested at a time.
func (h *Rewinds) mayBeWithdrawn(requested time.Duration) bool {
	return slices.ContainsFunc(h.Withdrawals, func(w Call) bool {
		return w.Outcome == Unknown || w.Outcome == Done && w.End >= requested
	})
}

// checkWithdrawals requires that no finished job runs again after a withdrawal, except the one of each key that was leased.
func (h *Rewinds) checkWithdrawals(v *Verdict, jobs []*Send) {
	for _, w := range h.Withdrawals {
		mayFollow := func(r Rewind) bool { return r.Outcome == Unknown || r.Outcome == Done && r.Start >= w.End }
		if w.Outcome != Done || slices.ContainsFunc(h.Rewinds, mayFollow) {
			continue
		}
		repeated := map[string]bool{}
		for _, m := range jobs {
			if len(h.Acks[m.Offset]) > 1 && h.LastStart[m.Offset] > w.End {
				v.Require(!repeated[m.Key], "rewind/withdrawn", "message %d at %v has run again after the withdrawal of %v", m.Number, m.Address, w.End)
				repeated[m.Key] = true
			}
		}
	}
}

// checkLetters requires a letter for each rejected job, at most one more for each rewind that covers it, and no others.
func (h *Rewinds) checkLetters(v *Verdict) {
	for _, offset := range slices.Sorted(maps.Keys(h.Letters)) {
		v.Require(h.Rejected[offset], "rewind/letter", "the job at %d has a letter, but was never rejected", offset)
	}
	for _, offset := range slices.Sorted(maps.Keys(h.Rejected)) {
		most := 1
		for _, r := range h.Rewinds {
			if r.From <= offset && r.Outcome != Refused {
				most++
			}
		}
		letters := h.Letters[offset]
		v.Require(1 <= letters && letters <= most, "rewind/letter", "the job at %d has %d letters, and %d rewinds cover it", offset, letters, most-1)
	}
}
