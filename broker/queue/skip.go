package queue

import (
	"encoding/binary"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// skip is a range of messages beyond the queue's end that are meant for another subscription.
type skip struct{ base, end uint64 }

// Skip reports that [base, end) is meant for another subscription: the messages count as acked as soon as Extend covers
// them. Like Lane, it is called before Extend, in ascending order, and may be repeated. It is not logged, because
// replay reads the same information from the messages' frame.
func (q *Queue) Skip(base, end uint64) {
	base = max(base, q.end)
	if !q.hasSkips() {
		if base < end {
			q.needRare().skips = []skip{{base, end}}
		}
		return
	}
	if last := &q.rare.skips[len(q.rare.skips)-1]; base <= last.end {
		last.end = max(last.end, end)
	} else if base < end {
		q.rare.skips = append(q.rare.skips, skip{base, end})
	}
}

func (q *Queue) hasSkips() bool { return q.rare != nil && len(q.rare.skips) > 0 }

// settleSkips acks the skipped messages below the end.
func (q *Queue) settleSkips() {
	list := q.rare.skips
	for len(list) > 0 && list[0].base < q.end {
		s := &list[0]
		n := min(s.end-s.base, q.end-s.base, math.MaxUint32)
		q.applyUnleased(&protocol.Settled{Verb: protocol.SettledAcked, Base: s.base, Records: uint32(n)})
		if s.base += n; s.base == s.end {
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

func (r *restorer) skips() {
	last := r.q.end
	for range r.count(2) {
		base := last + r.number(math.MaxUint64-last)
		last = base + r.number(math.MaxUint64-base)
		r.q.Skip(base, last)
	}
}
