package queue

import (
	"encoding/binary"
	"math"
	"slices"
	"sort"
)

// skip is a range of messages beyond the queue's end that are meant for another subscription, or were aborted.
type skip struct{ base, end uint64 }

// Skip reports that [base, end) is meant for another subscription or was aborted: the messages count as acked as soon as
// Extend covers them. It is called before Extend, in any order, and may be repeated. It is not logged, because replay
// reads the same information from the log.
func (q *Queue) Skip(base, end uint64) {
	base = max(base, q.end)
	if base >= end {
		return
	}
	list := q.needRare().skips
	first := sort.Search(len(list), func(i int) bool { return list[i].end >= base })
	last := first
	for ; last < len(list) && list[last].base <= end; last++ {
		base, end = min(base, list[last].base), max(end, list[last].end)
	}
	q.rare.skips = slices.Replace(list, first, last, skip{base, end})
}

// KeepOut settles the ready and retrying messages of [base, end), which the queue's filter does not take. They count as
// acked. Those beyond End are passed to Skip. The owner logs the call.
func (q *Queue) KeepOut(base, end uint64) {
	q.exitWaiting(CauseFiltered, base, end)
	q.Skip(base, end)
}

func (q *Queue) hasSkips() bool { return q.rare != nil && len(q.rare.skips) > 0 }

// settleSkips is called when Extend has added messages. Those that Skip has named are acked at once, so that no
// consumer gets them. A skipped range, or the part of one, that lies beyond the queue's end stays listed for a later
// Extend.
func (q *Queue) settleSkips() {
	list := q.rare.skips
	for len(list) > 0 && list[0].base < q.end {
		s := &list[0]
		end := min(s.end, q.end)
		q.exitWaiting(CauseSkipped, s.base, end)
		s.base = end
		if s.base == s.end {
			list = list[1:]
		}
	}
	q.rare.skips = list
	if len(list) == 0 {
		q.rare.skips = nil
	}
}

// appendSkips writes the end of a snapshot from version snapshotSkips on: skips × ( gap | length ).
func (q *Queue) appendSkips(dst []byte) []byte {
	if !q.hasSkips() {
		return append(dst, 0)
	}
	dst = binary.AppendUvarint(dst, uint64(len(q.rare.skips)))
	last := q.end
	for _, s := range q.rare.skips {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, s.base-last), s.end-s.base)
		last = s.end
	}
	return dst
}

// skips decodes the ranges beyond the queue's end that it must not deliver (see Queue.Skip), as appendSkips wrote them.
func (r *restorer) skips() {
	last := r.q.end
	for range r.count(2) {
		base := last + r.number(math.MaxUint64-last)
		last = base + r.number(math.MaxUint64-base)
		r.q.Skip(base, last)
	}
}
