package queue

import (
	"cmp"
	"math"
	"slices"
)

// Holding calls f for every leased, retrying or dying message, by offset; with Config.BackoffFreesKey, not for retrying
// ones. After a restart, an owner may read their keys and call Lock before the first Lease. Otherwise Lease reads them,
// in steps.
func (q *Queue) Holding(f func(offset uint64)) {
	if q.tracker != nil {
		q.tracker.lockFrom = allLocked
	}
	for _, h := range q.rangesByOffset() {
		if h.kind == rangeRetrying && q.tracker != nil && q.tracker.backoffFrees {
			continue
		}
		for b, e := h.nextRange(h.base, h.end()); b < e; b, e = h.nextRange(e, h.end()) {
			for o := b; o < e; o++ {
				f(o)
			}
		}
	}
}

// Lock sets the key hash of a message that Holding reported.
func (q *Queue) Lock(offset, hash uint64) {
	if q.tracker != nil {
		q.tracker.lock(offset, hash)
	}
}

// AppendSnapshot appends a snapshot that shares nothing with other queues.
func (q *Queue) AppendSnapshot(dst []byte) []byte { return q.appendSnapshot(dst, snapshotSkips) }

// Restore rebuilds the queue that AppendSnapshot wrote, with the settings c.
func Restore(src []byte, c Config) (*Queue, error) { return restore(src, c, nil) }

// rangesByOffset returns all leasedRanges, sorted by their first offset.
func (q *Queue) rangesByOffset() []*leasedRange {
	var list []*leasedRange
	for _, h := range q.leases {
		list = append(list, h)
	}
	if q.delays != nil {
		list = append(list, *q.delays...)
	}
	for d := q.oldestDying(); d != nil; d = d.next {
		list = append(list, d.leasedRange)
	}
	slices.SortFunc(list, func(a, b *leasedRange) int { return cmp.Compare(a.base, b.base) })
	return list
}

// FreeKeptKeys acts as if the handlers of all cancelled, purged and removed messages had ended.
func (q *Queue) FreeKeptKeys() { q.endDueRevocations(math.MaxInt64, math.MaxInt) }
