package queue

import (
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/protocol"
)

// laneState holds the cursors and counts of one lane.
//
//	     low         top     scan                  end
//	──────┼───────────┼───────┼─────────────────────┼──▶
//	      │ returned, │  set  │ fresh               │
//	      │ leased …  │ aside │                     │
//
// Only top can be derived from the log. The messages between top and scan were set aside by an ordered queue, and may
// have been offered since. A queue that replays the log treats them as fresh.
type laneState struct {
	top      uint64 // one past the highest message that was ever leased or dying
	scan     uint64 // no fresh message is below this offset
	low      uint64 // no returned message is below this offset
	fresh    uint64 // number of fresh messages
	returned uint64 // number of returned messages
}

func (p *laneState) available() uint64 { return p.fresh + p.returned }

// MaxSpans limits the ranges in lanes other than normal that a queue tracks: 24 bytes each, less than 30 MiB in
// total.
const MaxSpans = 1 << 20

// span is a range of messages in a lane other than normal. Adjacent spans of one lane are merged.
type span struct {
	base, end uint64
	lane      protocol.Lane
}

// Lane sets the lane of [base, end) if it is not normal. Call it in ascending order, before Extend covers the range.
// Offsets below the highest end so far are ignored, so replay may repeat a call. It returns false if MaxSpans is
// reached; the queue then treats the messages as normal.
func (q *Queue) Lane(base, end uint64, lane protocol.Lane) bool {
	base = max(base, q.spansEnd, q.end)
	if lane >= protocol.Lanes || lane == protocol.LaneNormal || base >= end {
		return true
	}
	q.spansEnd = end
	if n := len(q.spans); n > 0 && q.spans[n-1].end == base && q.spans[n-1].lane == lane {
		q.spans[n-1].end = end
		return true
	}
	if n := len(q.spans); n == cap(q.spans) || n >= MaxSpans {
		if q.pruneBackoff > 0 { // amortize pruning over many refused calls
			q.pruneBackoff--
			return false
		}
		q.pruneSpans()
		if len(q.spans) >= MaxSpans {
			q.pruneBackoff = MaxSpans/16 - 1
			return false
		}
		if len(q.spans) > n/2 { // little was freed: grow, to amortize the next pruning
			q.spans = slices.Grow(q.spans, min(n+8, MaxSpans-len(q.spans)))
		}
	}
	q.spans = append(q.spans, span{base, end, lane})
	return true
}

// spanNeededFrom returns the offset below which s is no longer needed, because neither its lane nor the normal lane has
// fresh messages there.
func (q *Queue) spanNeededFrom(s *span) uint64 {
	return max(q.floor, min(q.lanes[s.lane].top, q.lanes[protocol.LaneNormal].top))
}

func (q *Queue) pruneSpans() {
	kept := q.spans[:0]
	for _, s := range q.spans {
		if s.end > q.spanNeededFrom(&s) {
			kept = append(kept, s)
		}
	}
	q.spans = kept
}

// spanAt returns the index of the first span that ends after offset.
func (q *Queue) spanAt(offset uint64) int {
	if len(q.spans) == 0 {
		return 0
	}
	return sort.Search(len(q.spans), func(i int) bool { return q.spans[i].end > offset })
}

// laneOf returns the lane of the fresh message at offset, and the end of that lane's range, at most limit.
func (q *Queue) laneOf(offset, limit uint64) (protocol.Lane, uint64) {
	i := q.spanAt(offset)
	switch {
	case i == len(q.spans) || q.spans[i].base >= limit:
		return protocol.LaneNormal, limit
	case q.spans[i].base > offset:
		return protocol.LaneNormal, q.spans[i].base
	}
	return q.spans[i].lane, min(q.spans[i].end, limit)
}

// countFresh adds [base, end) to the fresh messages of their lanes.
func (q *Queue) countFresh(base, end uint64) {
	for base < end {
		lane, next := q.laneOf(base, end)
		q.lanes[lane].fresh += next - base
		base = next
	}
}

// nextInLane returns the lane's first range in [offset, end), whatever its state, or (end, end) if there is none.
func (q *Queue) nextInLane(lane protocol.Lane, offset, end uint64) (uint64, uint64) {
	i := q.spanAt(offset)
	if lane != protocol.LaneNormal {
		for ; i < len(q.spans) && q.spans[i].base < end && q.spans[i].lane != lane; i++ {
		}
		if i == len(q.spans) || q.spans[i].base >= end {
			return end, end
		}
		return max(offset, q.spans[i].base), min(q.spans[i].end, end)
	}
	for ; i < len(q.spans) && q.spans[i].base <= offset; i++ {
		offset = q.spans[i].end
	}
	if offset >= end {
		return end, end
	}
	if i < len(q.spans) {
		end = min(end, q.spans[i].base)
	}
	return offset, end
}

// nextFresh returns the lane's first range of fresh messages in [offset, end), cut at the end of its chunk, or (end,
// end) if there is none.
func (q *Queue) nextFresh(lane protocol.Lane, offset, end uint64) (uint64, uint64) {
	offset = max(offset, q.lanes[lane].scan, q.floor)
	for offset < end {
		base, stop := q.nextInLane(lane, offset, end)
		if base == end {
			break
		}
		from, to, next := clipToChunk(base, stop)
		c := q.chunkOf(base)
		if c == nil || c.done == nil {
			return base, next
		}
		if n := c.done.next(from, to, false); n < to {
			last := c.done.next(n, to, true)
			return base + uint64(n-from), base + uint64(last-from)
		}
		offset = next
	}
	return end, end
}

// advanceCursor moves the lane's cursor to end. Fresh messages below base become returned, with zero attempts.
func (q *Queue) advanceCursor(lane protocol.Lane, base, end uint64) {
	p := &q.lanes[lane]
	for p.fresh > 0 && p.scan < base {
		b, e := q.nextFresh(lane, p.scan, base)
		if b < e {
			p.fresh -= e - b
			q.ready -= e - b
			q.requeue(lane, b, e, 0)
		}
		p.scan = e
	}
	p.scan, p.top = max(p.scan, end), max(p.top, end)
}

// requeue makes the detached messages [base, end) ready again in their lane, and unlocks their keys.
func (q *Queue) requeue(lane protocol.Lane, base, end uint64, attempts uint16) {
	p := &q.lanes[lane]
	p.low = min(p.low, base)
	p.returned += end - base
	q.ready += end - base
	for b := base; b < end; {
		from, to, next := clipToChunk(b, end)
		q.addReturned(q.makeChunk(b), int(lane), from, to, attempts)
		b = next
	}
	if q.ordered != nil {
		q.unlock(base, end)
	}
}

// nextReturned returns the lane's first range of returned messages from offset on. The range lies in one chunk and has
// one attempt count. It is empty if there is none.
func (q *Queue) nextReturned(lane protocol.Lane, offset uint64) (base, end uint64, attempts uint16) {
	offset = max(offset, q.lanes[lane].low, q.floor)
	if q.lanes[lane].returned == 0 {
		return q.end, q.end, 0
	}
	for number, c := q.nextChunk(offset >> chunkShift); c != nil; number, c = q.nextChunk(number + 1) {
		if c.returned[lane] == nil {
			continue
		}
		first, from := number<<chunkShift, 0
		if offset > first {
			from = int(offset - first)
		}
		n := c.returned[lane].next(from, chunkSize, true)
		if n == chunkSize {
			continue
		}
		last := c.sameAttemptsEnd(n, c.returned[lane].next(n, chunkSize, false))
		return first + uint64(n), first + uint64(last), c.attemptsOf(n)
	}
	return q.end, q.end, 0
}
