package model

import "time"

// What the manual's formula says that state takes, in bytes.
const (
	delayedMessageBytes = 52
	partitionBytes      = 12_000
)

// Budgeted is the history of a topic that fills the memory budget.
type Budgeted struct {
	Budget    int  // bytes
	Shared    bool // the partitions of another workload may fill it for good
	IDWindow  time.Duration
	Publishes []*BudgetedPublish

	RefusedWork []string // the errors of settlements and repeats that the budget refused
	Unsettled   uint64   // jobs of the queue at the end
	Dead        uint64   // likewise
	Letters     uint64   // in the dead-letter topic

	AcceptsAgain bool // an ID and a delay were accepted after all state had drained
}

// BudgetedPublish is one message.
type BudgetedPublish struct {
	Call
	HasID     bool
	Due       time.Duration // 0 = it has no delay
	NoRoom    bool          // the budget refused it
	Partition uint32        // if it was confirmed
	Stored    int           // how often the topic has it
}

// Check applies the rules of the memory budget.
func (h *Budgeted) Check(c Conditions) (v Verdict) {
	for number, p := range h.Publishes {
		v.Require(!p.NoRoom || p.HasID || p.Due != 0, "memory/only-state", "message %d adds no state, and was refused", number)
		outlivedID := p.HasID && p.Outcome != Refused && p.End-p.Start > h.IDWindow/2 // a late attempt may be stored again
		allowed := p.AllowsCount(p.Stored) || outlivedID && p.Stored > 1
		v.Require(allowed, "memory/stored", "message %d is %v, and stored %d times", number, p.Outcome, p.Stored)
	}
	v.Require(len(h.RefusedWork) == 0, "memory/only-state", "the budget refused work that adds no state: %q", h.RefusedWork)
	v.Require(h.Unsettled == 0, "memory/drain", "%d jobs have not ended", h.Unsettled)
	v.Require(h.Letters == h.Dead, "memory/drain", "%d jobs died, and %d have a dead letter", h.Dead, h.Letters)
	v.Require(h.AcceptsAgain || h.Shared, "memory/recovery", "state is still refused after all of it has drained")
	h.checkBound(&v, c)
	return v
}

// checkBound requires that the delayed messages of a partition never took more than a topic's share of the budget.
func (h *Budgeted) checkBound(v *Verdict, c Conditions) {
	most := (h.Budget*3/4 - partitionBytes) / delayedMessageBytes
	const step = 250 * time.Millisecond
	var last time.Duration
	for _, p := range h.Publishes {
		last = max(last, p.Due)
	}
	for at := step; at < last; at += step {
		waiting := map[uint32]int{}
		for _, p := range h.Publishes {
			if p.DoneBefore(at) && at+c.Slack < p.Due {
				waiting[p.Partition]++
			}
		}
		for partition, n := range waiting {
			if n > most {
				v.Require(false, "memory/bound", "at %v, partition %d has %d delayed messages; the budget has room for %d", at, partition, n, most)
				return
			}
		}
	}
}
