package queue

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Priorities stores the lanes of a partition's messages once for all of its queues. The zero value is ready for use.
//
// Ownership: it and its queues are guarded by one lock.
type Priorities struct {
	// MayGrow is asked before more memory is taken; nil = always. If it refuses, the messages count as normal.
	MayGrow func() bool

	lanes   laneMap
	queues  []*Queue
	lostEnd uint64 // the end of the highest range that was refused; 0 = no queue has such messages
}

// New creates a queue as the package's function New does, but one that stores its lanes in p.
func (p *Priorities) New(generation uint32, start uint64, c Config) *Queue {
	q := New(generation, start, c)
	q.shared, q.sharedFrom = p, 0
	p.queues = append(p.queues, q)
	return q
}

// Restore rebuilds a queue that uses p from a snapshot of any version. It reads what AppendSharedSnapshot wrote, once p has
// been restored from the snapshot of the same moment.
func (p *Priorities) Restore(src []byte, c Config) (*Queue, error) {
	q, err := restore(src, c, p)
	if err == nil {
		p.queues = append(p.queues, q)
	}
	return q, err
}

// Remove forgets a queue that is no longer used.
func (p *Priorities) Remove(q *Queue) {
	p.queues = slices.DeleteFunc(p.queues, func(other *Queue) bool { return other == q })
}

// Set records the lane of [base, end) for all queues of p. It returns the number of messages that stay in the normal
// lane because MayGrow has refused the memory.
func (p *Priorities) Set(base, end uint64, lane protocol.Lane) (refused uint64) {
	// Only lanes other than the normal one are recorded, and only if a queue can use them.
	if lane >= protocol.Lanes || lane == protocol.LaneNormal || len(p.queues) == 0 {
		return 0
	}
	for _, q := range p.queues {
		q.setOwnLanes(base, end, lane)
	}
	return p.set(base, end, lane)
}

// set records the lane of [base, end) in the shared map, a chunk at a time. It returns the number of messages that stay
// normal because MayGrow has refused.
func (p *Priorities) set(base, end uint64, lane protocol.Lane) (refused uint64) {
	p.lanes.end = max(p.lanes.end, end)
	for base < end {
		_, _, next := clipToChunk(base, end)
		stop := p.firstCounted(base, next)
		switch {
		case stop == base: // a queue has already counted these messages
		case p.hasRoomFor(base):
			p.lanes.set(base, stop, lane)
		default:
			refused += stop - base
			p.lostEnd = max(p.lostEnd, stop)
		}
		base = next
	}
	return refused
}

// firstCounted returns the first offset of [base, end), a range within one chunk, whose lane a queue already relies on,
// or end. That lane must not change: a message that moved behind the cursor of another lane would never be leased.
func (p *Priorities) firstCounted(base, end uint64) uint64 {
	for _, q := range p.queues {
		first := max(base, q.floor, q.sharedFrom)
		if first < min(end, q.end) && !q.chunkSettled(first) {
			end = first
		}
	}
	return end
}

// hasRoomFor reports whether there is memory for the lane of offset. Before it asks for more, it frees what is no
// longer needed.
func (p *Priorities) hasRoomFor(offset uint64) bool {
	if p.lanes.covers(offset) {
		return true
	}
	p.Prune()
	return p.MayGrow == nil || p.MayGrow()
}

// Prune releases the lanes of messages that all queues have settled. Of those that follow an unsettled message, each
// call releases only some.
func (p *Priorities) Prune() {
	floor := uint64(math.MaxUint64)
	for _, q := range p.queues {
		floor = min(floor, q.floor)
		q.pruneOwnLanes()
	}
	if p.lostEnd <= floor {
		p.lostEnd = 0
	}
	p.lanes.prune(floor, func(offset uint64) bool {
		return !slices.ContainsFunc(p.queues, func(q *Queue) bool { return !q.chunkSettled(offset) })
	})
}

// Bytes returns the memory of p, without that which Queue.Memory reports.
func (p *Priorities) Bytes() int64 { return p.lanes.bytes() }

// unused reports whether p has nothing that a snapshot must store.
func (p *Priorities) unused() bool { return p.lanes.empty() && p.lostEnd == 0 }

// AppendSnapshot appends p to dst, or nothing if all messages are normal.
//
//	version u8 | lostEnd | lanes, as laneMap.append writes them
func (p *Priorities) AppendSnapshot(dst []byte) []byte {
	if p.unused() {
		return dst
	}
	dst = append(dst, prioritiesVersion)
	dst = binary.AppendUvarint(dst, p.lostEnd)
	return p.lanes.append(dst)
}

// prioritiesVersion is the first byte of a snapshot of Priorities.
const prioritiesVersion = 1

// Load reads what AppendSnapshot wrote, before p has queues.
//
// Bounds: src is untrusted; memory is proportional to its length. Errors: ErrSnapshot.
func (p *Priorities) Load(src []byte) error {
	r := restorer{b: src, size: len(src)}
	if r.byte() != prioritiesVersion {
		r.fail("an unknown version of priorities")
	}
	lostEnd := r.number(maxOffset)
	lanes := r.laneMap()
	if len(r.b) > 0 {
		r.fail("trailing bytes")
	}
	if r.err == nil {
		p.lanes, p.lostEnd = lanes, lostEnd
	}
	return r.err
}
