package model

import "time"

// LateQueue is a queue with strict priorities that was created while its topic had messages, and starts at the first.
type LateQueue struct {
	Name    string
	Created time.Duration // before the request that created it
	Filter  Filter        // from its creation on, or set later and applied to its backlog before any worker started

	FirstLeases map[uint64]uint64 // by offset: the log index of the first delivery, according to the trace
}

// Backfill is the history of a topic with one partition, from which nothing is removed.
type Backfill struct {
	Sends  []*Send
	Ranks  map[int]int      // the priority of each send, by number; 0 is the highest
	Events map[int][]string // the values of the header that filters match, by number
	Queues []*LateQueue

	ShortOfMemory bool // priorities may be suspended
}

// Check requires that a late queue delivers the older messages as if it had always existed.
func (h *Backfill) Check() (v Verdict) {
	for _, q := range h.Queues {
		for _, m := range h.Sends {
			if !m.Located {
				continue
			}
			lease, delivered := q.FirstLeases[m.Offset]
			if !q.Filter.Matches(h.Events[m.Number]) {
				v.Require(!delivered, "filter/other", "queue %s has delivered message %d, which does not match", q.Name, m.Number)
				continue
			}
			v.Require(delivered, "backfill/complete", "queue %s has not delivered message %d at %v", q.Name, m.Number, m.Address)
			if delivered && m.DoneBefore(q.Created) && !h.ShortOfMemory {
				h.checkNotOvertaken(&v, q, m, lease)
			}
		}
	}
	return v
}

// checkNotOvertaken requires that no message of a lower priority was delivered before m.
func (h *Backfill) checkNotOvertaken(v *Verdict, q *LateQueue, m *Send, lease uint64) {
	for _, other := range h.Sends {
		if earlier, delivered := q.FirstLeases[other.Offset]; other.Located && delivered && earlier < lease {
			v.Require(h.Ranks[other.Number] <= h.Ranks[m.Number], "backfill/priority",
				"queue %s delivered message %d before %d, which has a higher priority and is older than the queue", q.Name, other.Number, m.Number)
		}
	}
}
