package queue

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"

	"github.com/millrace-mq/millrace/protocol"
)

// This file decodes what snapshot.go writes. The floor is the oldest unsettled offset, a lane is a priority, a chunk is
// the state of 4,096 offsets, and a leasedRange is a range of messages that are leased, retrying or dying together.

// ErrSnapshot is wrapped by every error of Restore.
var ErrSnapshot = errors.New("queue: invalid snapshot")

// maxSections limits the chunks above the floor of a snapshot: 2^40 messages.
const maxSections = 1 << 28

// restorer decodes a snapshot. The first invalid value sets err, and every later read returns zero.
type restorer struct {
	b        []byte
	size     int
	err      error
	q        *Queue
	spansEnd uint64
	repeated uint64             // see rewindState
	done     uint64             // settled messages above the floor
	taken    map[uint64]*bitmap // by chunk number: the offsets decoded so far as settled, returned or held
}

// restore decodes and validates a snapshot, part by part in the order in which appendSnapshot wrote it. shared has the
// priorities that the partition's queues store together. Without it, the versions that refer to those cannot be read.
//
// Bounds: src is untrusted; memory is proportional to its length, plus at most 32 MiB for a range of settled
// messages. Errors: ErrSnapshot.
func restore(src []byte, c Config, shared *Priorities) (*Queue, error) {
	newest := byte(snapshotCounts)
	if shared == nil {
		newest = snapshotSkips
	}
	r := restorer{b: src, size: len(src), taken: make(map[uint64]*bitmap)}
	version := r.byte()
	// This bit of the version says that a count follows: the messages that rewinds have made ready again.
	if version&snapshotRewound != 0 {
		version &^= snapshotRewound
		r.repeated = r.number(maxOffset)
	}
	if r.err == nil && (version < snapshotVersion || version > newest) {
		return nil, fmt.Errorf("%w: version %d, not %d to %d", ErrSnapshot, version, snapshotVersion, newest)
	}
	r.header(c)
	r.lanes(version, shared)
	r.sections()
	r.leases()
	r.delays(version)
	r.dying()
	r.history()
	if version >= snapshotSkips {
		r.skips()
	}
	if version >= snapshotCounts {
		r.withdrawals()
	}
	if r.err == nil && len(r.b) > 0 {
		r.fail("trailing bytes")
	}
	if r.err == nil {
		r.checkCounts()
	}
	if r.err != nil {
		return nil, r.err
	}
	// Keys are not stored, so the next lease calls must read those of the held messages.
	r.q.forgetHeldKeys()
	return r.q, nil
}

// fail records the first error with its position in the snapshot, and drops the remaining input, so that every later
// read returns zero.
func (r *restorer) fail(what string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s before byte %d of %d", ErrSnapshot, what, r.size-len(r.b), r.size)
	}
	r.b = nil
}

func (r *restorer) byte() byte {
	if len(r.b) == 0 {
		r.fail("unexpected end")
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

// number reads a uvarint, and fails if it exceeds most.
func (r *restorer) number(most uint64) uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 || v > most {
		r.fail("invalid number")
		return 0
	}
	r.b = r.b[n:]
	return v
}

// time reads a signed varint, which is usually a time in ns since 1970.
func (r *restorer) time() int64 {
	v, n := binary.Varint(r.b)
	if n <= 0 {
		r.fail("invalid time")
		return 0
	}
	r.b = r.b[n:]
	return v
}

// count reads the length of a list whose items have at least size bytes each. It fails if the remaining input is too
// short for that many, so that a damaged length cannot cause a long loop or a large allocation.
func (r *restorer) count(size int) int { return int(r.number(uint64(len(r.b) / size))) }

// text reads a string that is preceded by its length.
func (r *restorer) text() string {
	n := r.number(math.MaxUint16)
	if n > uint64(len(r.b)) {
		r.fail("unexpected end")
	}
	if r.err != nil {
		return ""
	}
	s := string(r.b[:n])
	r.b = r.b[n:]
	return s
}

// header decodes the offsets and counts at the start of a snapshot, and creates the queue. Each number is read with the
// largest value that the earlier ones allow, so that a damaged snapshot cannot give an impossible state.
func (r *restorer) header(c Config) {
	generation := r.number(math.MaxUint32)
	start := r.number(maxOffset)
	q := New(uint32(generation), start, c)
	r.q = q
	accepted := r.number(maxOffset - start)
	q.end = start + accepted
	q.floor = start + r.number(accepted)
	q.firstChunk = q.floor >> chunkShift
	r.spansEnd = r.number(maxOffset)
	if r.repeated > 0 {
		q.needRare().rewound.repeated = r.repeated
		accepted += r.repeated
	}
	q.acked, q.dead, q.expired = r.number(accepted), r.number(accepted), r.number(accepted)
	q.sequence = r.number(math.MaxUint64)
	for l := range q.lanes {
		p := &q.lanes[l]
		p.top = q.floor + r.number(q.end-q.floor)
		p.scan = p.top
	}
}

// lanes decodes the priorities of the messages, which older versions store as a list of ranges and newer ones as a
// laneMap. A queue from an older snapshot keeps those in its own map, and uses shared only for later messages. All
// messages from each lane's cursor on are then counted as fresh (never leased); the settled ones among them are
// subtracted as they are decoded.
func (r *restorer) lanes(version byte, shared *Priorities) {
	q := r.q
	var own laneMap
	if version >= snapshotShared {
		q.sharedFrom = r.number(maxOffset)
		own = r.laneMap()
	} else {
		own = r.spans()
	}
	if version < snapshotShared && shared != nil {
		// Queues of one partition can disagree about the lanes so far, because each had its own limit.
		q.sharedFrom = max(q.end, r.spansEnd)
	}
	q.shared = shared
	if !own.empty() {
		q.ownLanes = &own
	}
	for lane := range protocol.Lanes {
		q.lanes[lane].fresh = q.countInLane(lane, q.lanes[lane].top, q.end)
	}
}

// spans decodes the ranges of messages whose priority is not normal, as appendSpans wrote them. Each has three fields:
// its distance from the previous range, its length and its lane.
func (r *restorer) spans() (m laneMap) {
	q := r.q
	last := q.floor
	for range r.count(3) {
		base := last + r.number(math.MaxUint64-last)
		end := base + r.number(math.MaxUint64-base)
		lane := protocol.Lane(r.byte())
		if r.err == nil && (base >= end || lane >= protocol.Lanes || lane == protocol.LaneNormal || end > r.spansEnd) {
			r.fail("invalid priorities")
		}
		if r.err != nil {
			return laneMap{}
		}
		m.set(base, end, lane)
		last = end
	}
	return m
}

// settled counts the decoded range [base, end) as settled, for checkCounts. restorer.lanes has counted every message
// from a lane's cursor on as fresh, so the part of the range that lies there is subtracted again.
func (r *restorer) settled(base, end uint64) {
	q := r.q
	r.done += end - base
	for lane := range protocol.Lanes {
		if l := &q.lanes[lane]; l.fresh > 0 {
			l.fresh -= q.countInLane(lane, max(base, l.top), end)
		}
	}
}

// sections decodes what appendSections wrote. A run of full chunks that covers a whole page shares fullPage, so it
// takes almost no memory.
func (r *restorer) sections() {
	q := r.q
	number := q.firstChunk
	last := q.end >> chunkShift
	for range r.count(2) {
		// Each section begins with the number of chunks to skip.
		number += r.number(maxSections)
		n := r.number(maxSections)
		if r.err != nil || number > last || n > last-number || number-q.firstChunk > maxSections {
			r.fail("invalid chunks")
			return
		}
		// n is the length of a run of full chunks. 0 stands for one partly settled chunk, whose content follows.
		if n == 0 {
			r.chunk(number)
			number++
			continue
		}
		if number == q.firstChunk && q.floor%chunkSize != 0 {
			r.fail("a full chunk at the floor")
			return
		}
		r.settled(number<<chunkShift, (number+n)<<chunkShift)
		for stop := number + n; number < stop; {
			if number%pageChunks == 0 && stop-number >= pageChunks {
				for q.pageOf(number) >= uint64(len(q.pages)) {
					q.pages = append(q.pages, nil)
				}
				q.pages[q.pageOf(number)] = fullPage
				number += pageChunks
				continue
			}
			q.markFull(number)
			number++
		}
	}
}

// chunk decodes the chunk with that number. It checks that each offset lies between the floor and the end, has only one
// state and, if returned, is below its lane's top.
func (r *restorer) chunk(number uint64) {
	q, first := r.q, number<<chunkShift
	// used has a bit for each row (bitmap) that follows. Row 0 marks the settled messages, and row 1+l the returned
	// ones of lane l. taken marks the offsets that already have a state.
	used := r.byte()
	if used == 0 || used>>(1+protocol.Lanes) != 0 {
		r.fail("an empty chunk")
		return
	}
	taken := r.takenIn(number)
	taken.set(0, int(max(q.floor, first)-first))
	var rows [1 + protocol.Lanes]bitmap
	for row := range rows {
		if used>>row&1 == 0 {
			continue
		}
		rows[row] = r.set()
		// top becomes the number of offsets in this chunk that the row may mark.
		top := q.end
		if row > 0 {
			top = q.lanes[row-1].top
		}
		top = max(min(top, first+chunkSize), first) - first
		for w := range rows[row] {
			if rows[row][w]&taken[w] != 0 || rows[row][w]&^wordMask(w, 0, int(top)) != 0 {
				r.fail("a message in two states")
				return
			}
			taken[w] |= rows[row][w]
		}
	}
	// The attempt counts follow as bit planes, or as one number if they are all the same.
	planes := make([]bitmap, min(r.byte(), 16))
	same := uint16(0)
	if len(planes) == 0 {
		same = uint16(r.number(math.MaxUint16))
	}
	for p := range planes {
		planes[p] = r.set()
	}
	if r.err == nil {
		r.installChunk(number, &rows, planes, same)
	}
}

// installChunk stores a decoded chunk in the queue and updates the counts. rows[0] marks the settled messages, and
// rows[1+l] those that are ready again in lane l. The attempt counts of the latter are in planes, or all equal to same
// if there are no planes. It fails on content that appendSnapshot never writes.
func (r *restorer) installChunk(number uint64, rows *[1 + protocol.Lanes]bitmap, planes []bitmap, same uint16) {
	q, first := r.q, number<<chunkShift
	c := q.makeChunk(first)
	// Install the settled messages, and report each range of them to r.settled.
	if n := rows[0].count(0, chunkSize); n == chunkSize {
		r.fail("a full chunk that is not marked as full")
		return
	} else if n > 0 {
		c.done, c.settled = q.newBitmap(), uint16(n)
		*c.done = rows[0]
	}
	for i := rows[0].next(0, chunkSize, true); i < chunkSize; {
		stop := rows[0].next(i, chunkSize, false)
		r.settled(first+uint64(i), first+uint64(stop))
		i = rows[0].next(stop, chunkSize, true)
	}
	// Install the attempt counts.
	c.attempts, c.mixed = same, len(planes) > 0
	for p := range planes {
		if planes[p] != (bitmap{}) {
			*q.plane(c, p) = planes[p]
		}
	}
	// Install the messages that are ready again, lane by lane.
	for l := range protocol.Lanes {
		n := rows[1+l].count(0, chunkSize)
		if n == 0 {
			continue
		}
		b := rows[1+l]
		c.returned[l] = q.newBitmap()
		*c.returned[l] = b
		c.ready += uint16(n)
		p := &q.lanes[l]
		p.returned += uint64(n)
		p.low = min(p.low, first+uint64(b.next(0, chunkSize, true)))
	}
	// Check that only ready messages have attempt counts.
	for p := range planes {
		for w := range planes[p] {
			ready := uint64(0)
			for l := range protocol.Lanes {
				ready |= rows[1+l][w]
			}
			if planes[p][w]&^ready != 0 {
				r.fail("attempt counts for messages that are not ready")
				return
			}
		}
	}
}

// set decodes a bitmap that bitmap.append wrote. It begins with the number of ranges of set bits, each of which has its
// distance from the previous one and its length. If that number is 0, the raw words follow instead.
func (r *restorer) set() (b bitmap) {
	n := r.number(chunkSize / 2)
	if r.err == nil && n == 0 {
		if len(r.b) < chunkSize/8 {
			r.fail("unexpected end")
			return
		}
		for w := range b {
			b[w] = binary.LittleEndian.Uint64(r.b[w*8:])
		}
		r.b = r.b[chunkSize/8:]
		return b
	}
	for i := 0; n > 0 && r.err == nil; n-- {
		from := i + int(r.number(uint64(chunkSize-i)))
		i = from + int(r.number(uint64(chunkSize-from)))
		b.set(from, i)
	}
	return b
}

// takenIn returns the bitmap of the offsets in a chunk that the snapshot has given a state so far, and creates it on
// first use. The decoder uses it to refuse a snapshot that has one message in two states.
func (r *restorer) takenIn(number uint64) *bitmap {
	b := r.taken[number]
	if b == nil {
		b = new(bitmap)
		if c := r.q.chunkOf(number << chunkShift); c == fullChunk {
			*b = *fullChunk.done
		}
		r.taken[number] = b
	}
	return b
}

// claim marks [base, end) as held. It fails unless the range lies between the floor and the lane's top and has no
// other state.
func (r *restorer) claim(base, end uint64, lane protocol.Lane) bool {
	q := r.q
	if r.err != nil || lane >= protocol.Lanes || base < q.floor || end > q.lanes[lane].top || base >= end {
		r.fail("an invalid range of held messages")
		return false
	}
	for base < end {
		from, to, next := clipToChunk(base, end)
		taken := r.takenIn(base >> chunkShift)
		if taken.next(from, to, true) != to {
			r.fail("a message in two states")
			return false
		}
		taken.set(from, to)
		base = next
	}
	return true
}

// leases decodes what appendLeases wrote, and restores each consumer's count and each lease's deadline.
func (r *restorer) leases() {
	q := r.q
	// The consumers come first, and each lease refers to one by its index.
	var consumers []*consumer
	for range r.count(2) {
		id := r.number(math.MaxUint64)
		k := q.ensureConsumer(id)
		k.holder = r.text()
		consumers = append(consumers, k)
	}
	for range r.count(10) {
		h := &leasedRange{kind: rangeLeased, id: r.number(math.MaxUint64), origin: q.floor + uint64(r.time())}
		h.size = uint16(r.number(MaxLease))
		h.base = h.origin + r.number(MaxLease)
		h.records = uint16(r.number(MaxLease))
		h.attempts, h.lane = uint16(r.number(math.MaxUint16)), protocol.Lane(r.number(uint64(protocol.Lanes)-1))
		h.deadline, h.since = r.time(), r.time()
		index := r.number(max(uint64(len(consumers)), 1) - 1)
		// A lease needs a consumer, an unused id, and a range within the one that it was granted.
		if r.err != nil || len(consumers) == 0 || h.id == 0 || q.leases[h.id] != nil || h.end() > h.origin+uint64(h.size) || h.origin > h.base || !r.gaps(h) {
			r.fail("invalid lease")
			return
		}
		h.consumer = consumers[index]
		h.consumer.held += int(h.left)
		q.leased += uint64(h.left)
		q.link(h)
		if q.leases == nil {
			q.leases = make(map[uint64]*leasedRange)
		}
		q.leases[h.id] = h
		q.addDeadline(h, h.deadline)
	}
	for _, k := range consumers {
		if r.err == nil && k.held == 0 {
			r.fail("a consumer without a lease")
		}
	}
}

// gaps decodes the gaps of h, which are the offsets in its range that it no longer contains, and sets h.left. It passes
// the ranges between the gaps to claim, which checks that they have no other state. It returns false if the snapshot is
// invalid.
func (r *restorer) gaps(h *leasedRange) bool {
	base := h.base
	for range r.count(2) {
		stop := base + r.number(MaxLease)
		next := stop + r.number(MaxLease)
		if next >= h.end() || next > h.origin+MaxLease || base >= stop || stop >= next || !r.claim(base, stop, h.lane) {
			return false
		}
		if h.gaps == nil {
			h.gaps = new(gaps)
		}
		for i := stop - h.origin; i < next-h.origin; i++ {
			h.gaps[i/64] |= 1 << (i % 64)
		}
		base = next
	}
	h.left = h.records
	if h.gaps != nil {
		for _, w := range h.gaps {
			h.left -= uint16(bits.OnesCount64(w))
		}
	}
	return r.claim(base, h.end(), h.lane)
}

// leasedRange decodes the fields that delays and dying ranges have in common.
func (r *restorer) leasedRange(kind rangeKind) *leasedRange {
	h := &leasedRange{kind: kind, base: r.q.floor + r.number(r.q.end-r.q.floor), records: uint16(r.number(MaxLease))}
	h.origin, h.left = h.base, h.records
	h.attempts, h.lane = uint16(r.number(math.MaxUint16)), protocol.Lane(r.number(uint64(protocol.Lanes)-1))
	return h
}

// delays decodes the retry delays that appendDelays wrote, and starts their timers. From version snapshotGaps on, a
// delay may be shared by scattered messages of one block of offsets (see startDelay), so its gaps follow and are
// counted from the start of that block.
func (r *restorer) delays(version byte) {
	for range r.count(5) {
		h := r.leasedRange(rangeRetrying)
		h.due = r.time()
		if version >= snapshotGaps && h.end() <= blockOf(h.base)+MaxLease {
			h.origin = blockOf(h.base)
		}
		if version >= snapshotGaps && !r.gaps(h) || version < snapshotGaps && !r.claim(h.base, h.end(), h.lane) {
			r.fail("an invalid retry delay")
			return
		}
		r.q.retrying += uint64(h.left)
		r.q.link(h)
		r.q.delays.add(&r.q.delays, h)
	}
}

// dying decodes the ranges of messages that wait for their dead letters, as appendDying wrote them. An entry takes at
// least 9 bytes.
func (r *restorer) dying() {
	q := r.q
	for range r.count(9) {
		h := r.leasedRange(rangeDying)
		if !r.claim(h.base, h.end(), h.lane) {
			return
		}
		d := &dyingEntry{leasedRange: h, lettersEnd: r.number(math.MaxUint64), since: r.time(), firstAttempt: r.byte() != 0}
		d.reason, d.holder = r.text(), r.text()
		q.addDying(d)
	}
}

// history decodes the delivery times and the last consumer of each message that has failed before, as appendHistory
// wrote them. The consumers' names come first, and the entries refer to them by index.
func (r *restorer) history() {
	q := r.q
	var texts []string
	for range r.count(1) {
		texts = append(texts, r.text())
	}
	last := q.floor
	for range r.count(4) {
		// An entry stores its distance from the previous one. The sum wraps around for an entry below the floor.
		last += r.number(math.MaxUint64)
		p := failureInfo{first: r.time(), last: r.time()}
		index := r.number(max(uint64(len(texts)), 1) - 1)
		if r.err != nil || len(texts) == 0 {
			r.fail("invalid history")
			return
		}
		// Some versions kept the history of settled messages, which is dropped.
		if last < q.floor || last >= q.end {
			continue
		}
		p.holder = texts[index]
		if q.history == nil {
			q.history = make(map[uint64]failureInfo)
		}
		q.history[last] = p
	}
	if len(q.history) > maxHistory {
		r.fail("history too long")
	}
}

// withdrawals decodes how many of the messages that count as expired were really cancelled, and how many were replaced
// by newer ones. Both are parts of the expired count, so a snapshot in which they add up to more is invalid.
func (r *restorer) withdrawals() {
	w := &r.q.needRare().withdrawn
	w.Cancelled = r.number(r.q.expired)
	w.Superseded = r.number(r.q.expired - w.Cancelled)
}

// checkCounts is the last check of a snapshot. It computes the number of ready messages, and verifies that the stored
// counts of outcomes match the messages that are marked as settled, that all counts add up, and that the message at the
// floor is unsettled.
func (r *restorer) checkCounts() {
	q := r.q
	for l := range q.lanes {
		q.ready += q.lanes[l].available()
	}
	c := q.Counts()
	switch {
	case q.acked+q.dead+q.expired != q.floor-q.start+r.done+r.repeated, !c.Balanced(), c.Filtered() != 0, q.sequence >= 1<<48:
		r.fail("inconsistent message counts")
	case q.floor < q.end && q.chunkOf(q.floor) != nil && q.chunkOf(q.floor).done != nil && q.chunkOf(q.floor).done.has(int(q.floor%chunkSize)):
		r.fail("a settled message at the floor")
	}
}
