package queue

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// A lane is a priority. Its fresh messages have never been leased, and lie after its cursor. Its returned messages are
// ready again, and are marked in the bitmap of their chunk (4,096 offsets). A detached message has left one state and
// not yet entered the next.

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

// span is a range of messages in a lane other than normal.
type span struct {
	base, end uint64
	lane      protocol.Lane
}

// Lane sets the lane of [base, end) if it is not normal. Call it before Extend covers the range; replay may repeat a
// call. It returns false if its Priorities refuse; the queue then treats the messages as normal.
func (q *Queue) Lane(base, end uint64, lane protocol.Lane) bool {
	base = max(base, q.end)
	if lane >= protocol.Lanes || lane == protocol.LaneNormal || base >= end {
		return true
	}
	// Below sharedFrom the queue keeps its own map of lanes, and from there on uses that of all queues.
	q.setOwnLanes(base, end, lane)
	return end <= q.sharedFrom || q.shared.set(max(base, q.sharedFrom), end, lane) == 0
}

// setOwnLanes records the lane of the part of [base, end) that lies below sharedFrom, where the queue keeps its own
// map. Messages that the queue has already counted keep their lane.
func (q *Queue) setOwnLanes(base, end uint64, lane protocol.Lane) {
	base, end = max(base, q.end), min(end, q.sharedFrom)
	if base >= end {
		return
	}
	// The map is about to grow, so first drop its blocks of settled messages.
	if !q.ownLanes.covers(base) {
		q.pruneOwnLanes()
	}
	if q.ownLanes == nil {
		q.ownLanes = new(laneMap)
	}
	q.ownLanes.set(base, end, lane)
}

// pruneOwnLanes drops the lanes of settled messages from the queue's own map, and the map itself once it is empty.
func (q *Queue) pruneOwnLanes() {
	if q.ownLanes == nil {
		return
	}
	q.ownLanes.prune(q.floor, q.chunkSettled)
	if q.ownLanes.empty() {
		q.ownLanes = nil
	}
}

// chunkSettled reports whether the queue is done with every offset of the chunk that contains offset.
func (q *Queue) chunkSettled(offset uint64) bool {
	return offset>>chunkShift < q.firstChunk || q.chunkOf(offset) == fullChunk
}

// lanesOf returns the map that stores the lane of base, and the offset, at most end, up to which that map applies.
// Lanes below sharedFrom are in the queue's own map, which may be nil. Later ones are in the map that the partition's
// queues share.
func (q *Queue) lanesOf(base, end uint64) (*laneMap, uint64) {
	if base < q.sharedFrom {
		return q.ownLanes, min(end, q.sharedFrom)
	}
	return &q.shared.lanes, end
}

// allNormal reports whether no message of the queue has another lane.
func (q *Queue) allNormal() bool {
	return q.ownLanes == nil && (q.shared == nil || q.shared.lanes.empty())
}

// countInLane returns how many messages of [base, end) are in the lane, whatever their state.
func (q *Queue) countInLane(lane protocol.Lane, base, end uint64) (n uint64) {
	for base < end {
		lanes, next := q.lanesOf(base, end)
		n += lanes.count(lane, base, next)
		base = next
	}
	return n
}

// countFresh counts the new messages [base, end) as fresh, which means never leased, each in its own lane. Most queues
// use no priorities, and skip the lookup.
func (q *Queue) countFresh(base, end uint64) {
	if q.allNormal() {
		q.lanes[protocol.LaneNormal].fresh += end - base
		return
	}
	for lane := range protocol.Lanes {
		q.lanes[lane].fresh += q.countInLane(lane, base, end)
	}
}

// nextInLane returns the lane's first range in [offset, end), whatever its state, or (end, end) if there is none. The
// range may be cut at the end of a chunk.
func (q *Queue) nextInLane(lane protocol.Lane, offset, end uint64) (uint64, uint64) {
	for offset < end {
		lanes, next := q.lanesOf(offset, end)
		if base, stop := lanes.next(lane, offset, next); base < stop {
			return base, stop
		}
		offset = next
	}
	return end, end
}

// noSharedLanes is Queue.sharedFrom of a queue without Priorities.
const noSharedLanes = math.MaxUint64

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

// advanceCursor moves the lane's cursor to end, after [base, end) has left the fresh messages. Only messages after the
// cursor can be fresh, so any that it jumps over become returned instead, with zero attempts.
func (q *Queue) advanceCursor(lane protocol.Lane, base, end uint64) {
	p := &q.lanes[lane]
	for p.fresh > 0 && p.scan < base {
		b, e := q.nextFresh(lane, p.scan, base)
		if b < e {
			p.fresh -= e - b
			q.ready -= e - b
			q.markReturned(lane, b, e, 0) // they hold no keys
		}
		p.scan = e
	}
	p.scan, p.top = max(p.scan, end), max(p.top, end)
}

// requeue makes the detached messages [base, end) ready again in their lane, and unlocks their keys.
func (q *Queue) requeue(lane protocol.Lane, base, end uint64, attempts uint16) {
	q.markReturned(lane, base, end, attempts)
	q.searchLater(base, end)
	if q.tracker != nil {
		q.unlock(base, end)
	}
}

// markReturned makes the detached messages [base, end) ready again. Unlike requeue it does not unlock their keys, which
// takes time for each message.
func (q *Queue) markReturned(lane protocol.Lane, base, end uint64, attempts uint16) {
	p := &q.lanes[lane]
	p.low = min(p.low, base)
	p.returned += end - base
	q.ready += end - base
	for b := base; b < end; {
		from, to, next := clipToChunk(b, end)
		q.addReturned(q.makeChunk(b), int(lane), from, to, attempts)
		b = next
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
