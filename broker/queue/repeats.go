package queue

import (
	"iter"
	"sort"
)

// A repeat is a message that was already settled or dying when a rewind made it ready again. It has been processed
// once, so it gets no new dead letter if it expires, and it leaves the queue if the rewind is withdrawn.

// AddRepeats marks [base, end) as repeats. Ranges must be added in ascending order. Snapshots do not store them.
func (q *Queue) AddRepeats(base, end uint64) {
	if base >= end {
		return
	}
	r := q.needRare()
	if last := len(r.repeats) - 1; last >= 0 && r.repeats[last].end >= base {
		r.repeats[last].end = max(r.repeats[last].end, end)
		return
	}
	r.repeats = append(r.repeats, offsetRange{base, end})
}

// Repeats yields the ranges of repeats within [base, end) and from the floor on, in ascending order. Some of their messages
// may have been settled again, or lie beyond End.
func (q *Queue) Repeats(base, end uint64) iter.Seq2[uint64, uint64] {
	return func(yield func(base, end uint64) bool) {
		base := max(base, q.floor)
		for _, r := range q.repeatsFrom(base) {
			first, next := max(r.base, base), min(r.end, end)
			if first >= next || !yield(first, next) {
				return
			}
		}
	}
}

// repeatsFrom returns the ranges of repeats that end after offset. A repeat is a message that was already settled or
// dying when a rewind made it ready again.
func (q *Queue) repeatsFrom(offset uint64) []offsetRange {
	if q.rare == nil {
		return nil
	}
	list := q.rare.repeats
	return list[sort.Search(len(list), func(i int) bool { return list[i].end > offset }):]
}

// repeatAt reports whether the message at base is a repeat, and how far towards end the same is true of the next ones.
func (q *Queue) repeatAt(base, end uint64) (repeat bool, next uint64) {
	list := q.repeatsFrom(base)
	switch {
	case len(list) == 0:
		return false, end
	case list[0].base > base:
		return false, min(end, list[0].base)
	}
	return true, min(end, list[0].end)
}

// inheritRepeats marks the repeats of q, which replaces old after a rewind to [from, end). These are the messages in
// that range that were settled or dying in old, and the repeats that old still has from an earlier rewind.
func (q *Queue) inheritRepeats(old *Queue, from, end uint64) {
	for base, next := range old.Repeats(0, from) {
		q.AddRepeats(base, next)
	}
	settled := from
	for base, next := range old.rangesIn(from, end, stateUnsettled&^stateDying) {
		q.AddRepeats(settled, base)
		for first, stop := range old.Repeats(base, next) {
			q.AddRepeats(first, stop)
		}
		settled = next
	}
	q.AddRepeats(settled, end)
	for base, next := range old.Repeats(end, maxOffset) {
		q.AddRepeats(base, next)
	}
}

// IsRepeat reports whether an unsettled message is a repeat.
func (q *Queue) IsRepeat(offset uint64) bool {
	repeat, _ := q.repeatAt(offset, offset+1)
	return repeat
}

// WaitingRepeats counts the repeats in [base, end) that are ready or retrying.
func (q *Queue) WaitingRepeats(base, end uint64) (count uint64) {
	for first, next := range q.Repeats(base, end) {
		for from, to := range q.rangesIn(first, next, stateReady|stateDelay) {
			count += to - from
		}
	}
	return count
}

// SkipRepeats settles the messages that WaitingRepeats counts. Like those of Skip they count as acked, and the owner logs the call.
func (q *Queue) SkipRepeats(base, end uint64) {
	for first, next := range q.Repeats(base, end) {
		q.exitWaiting(CauseSkipped, first, next)
	}
}
