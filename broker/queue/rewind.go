package queue

import "iter"

// rewindState is the state of a queue that delivers messages which are older than its creation or its last rewind.
type rewindState struct {
	historyEnd uint64 // see SetHistory
	history    uint64 // the unsettled messages below historyEnd

	// repeated counts the outcomes from before a rewind whose messages the queue has accepted again.
	repeated uint64
}

// rewound returns the queue's state from rewinds and SetHistory, which is zero for most queues.
func (q *Queue) rewound() rewindState {
	if q.rare == nil {
		return rewindState{}
	}
	return q.rare.rewound
}

// Rewind replaces a queue of p by one that takes the messages of [from, end) again. Outside that range, settled
// messages stay settled. The new queue has no messages until Extend, and no leases, attempts or retry delays, so the
// owner first waits until none is leased, and sets the lanes again. A dying message becomes ready, unless the owner calls
// ResumeDying.
//
// The counts of outcomes, the lease IDs and the rates of keys continue. A message that was settled counts as accepted
// once more.
//
// Bounds: the time and the memory grow with the ranges of unsettled messages below from.
func (p *Priorities) Rewind(old *Queue, from, end uint64, c Config) *Queue {
	p.Remove(old)
	floor := min(from, old.floor)
	q := p.New(old.generation, floor, c)
	q.start = min(old.start, floor)
	q.sequence = old.sequence
	q.setRates(old.rates())
	q.inheritRevoked(old.revoked())
	q.acked, q.dead, q.expired = old.acked, old.dead, old.expired
	q.needRare().withdrawn = old.Withdrawals()
	q.rare.rewound.repeated = q.acked + q.dead + q.expired - (floor - q.start)

	q.skipSettled(old, floor, from)
	q.skipSettled(old, end, old.end)
	if old.hasSkips() {
		for _, s := range old.rare.skips {
			q.Skip(s.base, s.end)
		}
	}
	q.inheritRepeats(old, from, end)
	q.SetHistory(max(end, old.rewound().historyEnd))
	return q
}

// skipSettled is part of a rewind, in which q replaces old. It passes the messages of [base, end) that old has settled
// to Skip, so that q does not deliver them again. They are the gaps between the unsettled ranges of old.
func (q *Queue) skipSettled(old *Queue, base, end uint64) {
	for first, next := range old.UnsettledRanges(base, end) {
		q.Skip(base, first)
		base = next
	}
	q.Skip(base, end)
}

// UnsettledRanges yields the ranges of unsettled messages within [base, end) and below End, in ascending order. They
// may be adjacent. The queue must not be used until the iteration has ended.
func (q *Queue) UnsettledRanges(base, end uint64) iter.Seq2[uint64, uint64] {
	return q.rangesIn(base, end, stateUnsettled)
}

// rangesIn is UnsettledRanges for the messages in one of the states.
func (q *Queue) rangesIn(base, end uint64, states pieceState) iter.Seq2[uint64, uint64] {
	return func(yield func(base, end uint64) bool) {
		stop := min(end, q.end)
		for b, next := q.nextWindow(base, stop, states); b < stop; b, next = q.nextWindow(next, stop, states) {
			for _, p := range q.piecesIn(b, next, states) {
				if !yield(p.base, p.end) {
					return
				}
			}
		}
	}
}

// SetHistory makes History count the messages below end. Snapshots do not store that.
func (q *Queue) SetHistory(end uint64) {
	r := &q.needRare().rewound
	r.historyEnd = end
	r.history, _ = q.Unsettled(q.floor, min(end, q.end))
}

// History returns the end from SetHistory, and how many of the queue's unsettled messages lie below it, in constant time.
func (q *Queue) History() (end, unsettled uint64) {
	r := q.rewound()
	return r.historyEnd, r.history
}

// historyIn returns how many offsets of [base, end) lie below historyEnd, and so count in Queue.History. These are
// messages that are older than the queue's creation or its last rewind.
func (r *rewindState) historyIn(base, end uint64) uint64 {
	return min(end, r.historyEnd) - min(base, r.historyEnd)
}
