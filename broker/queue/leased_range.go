package queue

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxLease limits the messages of one lease, and therefore of one retry timer.
const MaxLease = 1024

// MaxLeasedRanges limits a queue's leases, retry timers and dying ranges together. At the limit, nothing is leased until
// one of them ends. Retrying messages share timers, so there can be far more of them.
const MaxLeasedRanges = 1_000_000

// rangeKind says why the messages of a leasedRange are not ready. The order matches stateLease, stateDelay and stateDying.
type rangeKind uint8

const (
	rangeLeased   rangeKind = iota // leased to a consumer
	rangeRetrying                  // waiting for a retry delay to end
	rangeDying                     // waiting for their dead letters to become durable
)

// leasedRange is a range of at most MaxLease messages that are leased, retrying or dying together. One object and one timer
// for the whole range keep the cost per message low. It is linked into the list of the chunk that contains base.
//
// When messages leave its middle, a lease records a gap, and so does a shared delay that already has gaps. Other leasedRanges
// are split in two.
type leasedRange struct {
	base       uint64 // first message that is still held
	due        int64  // lease, delay: when the timer fires, ns
	id         uint64 // lease: its id
	origin     uint64 // base at creation; for a delay that may be shared, the start of its block
	deadline   int64  // lease: the logged deadline; due may be earlier while the consumer is disconnected
	since      int64  // lease: when it was granted, ns
	consumer   *consumer
	gaps       *gaps
	dying      *dyingEntry
	prev, next *leasedRange
	position   int32  // index in the timer heap
	records    uint16 // length of the range from base to the last message still held, including gaps
	left       uint16 // number of messages still held
	size       uint16 // lease: number of messages granted
	attempts   uint16 // deliveries so far, this lease included
	lane       protocol.Lane
	kind       rangeKind
}

func (h *leasedRange) end() uint64 { return h.base + uint64(h.records) }

// gaps has one bit per offset, counted from leasedRange.origin. A set bit marks a message that the leasedRange does not contain.
type gaps [MaxLease / 64]uint64

func (g *gaps) has(i uint64) bool { return g[i/64]>>(i%64)&1 != 0 }

// nextRange returns the first contiguous range in [base, end) that h still holds. The range is empty if there is none.
func (h *leasedRange) nextRange(base, end uint64) (uint64, uint64) {
	base, end = max(base, h.base), min(end, h.end())
	if h.gaps == nil || base >= end {
		return base, max(base, end)
	}
	for base < end && h.gaps.has(base-h.origin) {
		base++
	}
	stop := base
	for stop < end && !h.gaps.has(stop-h.origin) {
		stop++
	}
	return base, stop
}

// has reports whether h still holds all of [base, end).
func (h *leasedRange) has(base, end uint64) bool {
	if base < h.base || end > h.end() || base >= end {
		return false
	}
	b, e := h.nextRange(base, end)
	return b == base && e == end
}

// consumer is a consumer that holds at least one lease, or is being granted one.
type consumer struct {
	id     uint64
	holder string // display name
	held   int    // number of messages leased
}

// link adds a new leasedRange to the list of the chunk in which it begins, so that piecesIn can find it by offset. It also
// counts the leasedRange toward MaxLeasedRanges.
func (q *Queue) link(h *leasedRange) {
	q.leasedRanges++
	c := q.makeChunk(h.base)
	h.next = c.leasedRanges
	if h.next != nil {
		h.next.prev = h
	}
	c.leasedRanges = h
}

// unlink is the reverse of link.
func (q *Queue) unlink(h *leasedRange) {
	q.leasedRanges--
	if h.prev != nil {
		h.prev.next = h.next
	} else {
		q.chunkOf(h.base).leasedRanges = h.next
	}
	if h.next != nil {
		h.next.prev = h.prev
	}
	h.prev, h.next = nil, nil
}

// rebase moves the start of h forward to base, after the messages before it have left. A leasedRange is listed under the chunk
// in which it begins, so it is relinked if base lies in another chunk.
func (q *Queue) rebase(h *leasedRange, base uint64) {
	moved := base - h.base
	if base>>chunkShift == h.base>>chunkShift {
		h.base = base
	} else {
		q.unlink(h)
		h.base = base
		q.link(h)
	}
	h.records -= uint16(moved)
}

// removeRange takes the messages [base, end) out of h, which must contain all of them, and out of the queue's leased or
// retrying count. A range at either end shortens h. A range in the middle becomes a gap in a lease, which must keep its
// one id, and usually splits another leasedRange in two. If h becomes empty it is freed, and the caller must not use it again.
func (q *Queue) removeRange(h *leasedRange, base, end uint64) {
	n := end - base
	h.left -= uint16(n)
	switch h.kind {
	case rangeLeased:
		q.leased -= n
		h.consumer.held -= int(n)
	case rangeDying:
		q.retrying -= n
		q.rare.dying -= n
	default:
		q.retrying -= n
	}
	switch {
	case h.left == 0:
		q.freeRange(h)
	// The range is the front of h, which then begins at its next message.
	case base == h.base:
		b, _ := h.nextRange(end, h.end())
		q.rebase(h, b)
	// The range is the back of h. It is cut off together with any gap before it.
	case end == h.end():
		for h.gaps != nil && h.gaps.has(base-1-h.origin) {
			base--
		}
		h.records = uint16(base - h.base)
	case h.kind == rangeLeased || h.gaps != nil:
		q.markGap(h, base, end)
	default:
		q.split(h, base, end)
	}
}

// markGap records that h does not contain the offsets [base, end), although they lie within its range. The range may be
// empty. The bitmap of gaps is allocated for the first one.
func (q *Queue) markGap(h *leasedRange, base, end uint64) {
	if base < end && h.gaps == nil {
		h.gaps = takeSpare(&q.spares().gaps)
	}
	for o := base; o < end; o++ {
		i := o - h.origin
		h.gaps[i/64] |= 1 << (i % 64)
	}
}

// split removes [base, end) from the middle of a delay or dying leasedRange without gaps. h keeps the messages below base, and
// a new leasedRange takes those from end on.
func (q *Queue) split(h *leasedRange, base, end uint64) {
	rest := takeSpare(&q.spares().leasedRanges)
	*rest = leasedRange{base: end, origin: end, due: h.due, attempts: h.attempts, lane: h.lane, kind: h.kind,
		records: uint16(h.end() - end), left: uint16(h.end() - end)}
	h.records = uint16(base - h.base)
	h.left = h.records
	q.link(rest)
	if h.kind == rangeRetrying {
		q.delays.add(&q.delays, rest)
		return
	}
	d := *h.dying
	d.leasedRange, rest.dying = rest, &d
	d.prev, d.next = h.dying, h.dying.next
	h.dying.next = &d
	if d.next != nil {
		d.next.prev = &d
	} else {
		q.rare.lastDying = &d
	}
}

// freeRange is called when the last message has left h. It removes h from its chunk and from the timers or the list of
// its kind, and recycles it. After a lease, the consumer is forgotten too if it holds nothing else.
func (q *Queue) freeRange(h *leasedRange) {
	q.unlink(h)
	switch h.kind {
	case rangeLeased:
		q.deadlines.remove(h)
		delete(q.leases, h.id)
		q.dropIfIdle(h.consumer)
	case rangeRetrying:
		q.delays.remove(h)
	case rangeDying:
		q.unlinkDying(h.dying)
	}
	if h.gaps != nil {
		*h.gaps = gaps{}
		keepSpare(&q.spares().gaps, h.gaps)
	}
	*h = leasedRange{}
	keepSpare(&q.spares().leasedRanges, h)
}

// ensureConsumer returns the consumer with the id, and creates it if necessary.
func (q *Queue) ensureConsumer(id uint64) *consumer {
	k := q.consumers[id]
	if k == nil {
		if q.consumers == nil {
			q.consumers = make(map[uint64]*consumer)
		}
		k = takeSpare(&q.spares().consumers)
		k.id = id
		q.consumers[id] = k
	}
	return k
}

// dropIfIdle forgets the consumer if it holds no messages.
func (q *Queue) dropIfIdle(k *consumer) {
	if k.held != 0 {
		return
	}
	delete(q.consumers, k.id)
	*k = consumer{}
	keepSpare(&q.spares().consumers, k)
}

// timers is a binary min-heap of leasedRanges, ordered by due and then by origin. Each leasedRange stores its index in position. A
// nil heap is empty.
type timers []*leasedRange

// next returns when the earliest timer is due, or math.MaxInt64 if there is none.
func (t *timers) next() int64 {
	if t == nil || len(*t) == 0 {
		return math.MaxInt64
	}
	return (*t)[0].due
}

// anyDue reports whether the earliest timer is due.
func (t *timers) anyDue(now int64) bool { return t != nil && len(*t) > 0 && (*t)[0].due <= now }

// add inserts h. owner is the field that points to t; if t is nil, add allocates a heap and stores it there. An idle
// queue then needs only a nil pointer.
func (t *timers) add(owner **timers, h *leasedRange) {
	if t == nil {
		t = new(timers)
		*owner = t
	}
	*t = append(*t, h)
	h.position = int32(len(*t) - 1)
	t.up(len(*t) - 1)
}

// remove takes h out of the heap. The last element fills its slot, and is then moved to its proper position.
func (t *timers) remove(h *leasedRange) {
	i, last := int(h.position), len(*t)-1
	(*t)[i] = (*t)[last]
	(*t)[i].position = int32(i)
	(*t)[last] = nil
	*t = (*t)[:last]
	if i < last {
		t.fix((*t)[i])
	}
}

// fix restores the heap order after h.due has changed.
func (t *timers) fix(h *leasedRange) {
	t.up(int(h.position))
	t.down(int(h.position))
}

func (t timers) before(i, j int) bool {
	return t[i].due < t[j].due || t[i].due == t[j].due && t[i].origin < t[j].origin
}

func (t timers) swap(i, j int) {
	t[i], t[j] = t[j], t[i]
	t[i].position, t[j].position = int32(i), int32(j)
}

// up moves the timer at index i toward the root until its parent is not due later.
func (t timers) up(i int) {
	for i > 0 && t.before(i, (i-1)/2) {
		t.swap(i, (i-1)/2)
		i = (i - 1) / 2
	}
}

// down moves the timer at index i toward the leaves until neither child is due earlier.
func (t timers) down(i int) {
	for {
		child := 2*i + 1
		if child >= len(t) {
			return
		}
		if child+1 < len(t) && t.before(child+1, child) {
			child++
		}
		if !t.before(child, i) {
			return
		}
		t.swap(i, child)
		i = child
	}
}

// shrink frees an empty heap. owner is the field that points to t.
func (t *timers) shrink(owner **timers) {
	if t != nil && len(*t) == 0 {
		*owner = nil
	}
}
