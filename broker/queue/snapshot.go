package queue

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// In this file, the floor is the oldest unsettled offset, a lane is a priority, and a chunk is the state of 4,096
// offsets. A returned message is ready again after a lease, and a dying one waits for its dead letter.

// The snapshot versions, stored in the first byte. The broker writes only snapshotCounts.
const (
	snapshotVersion = 1
	snapshotGaps    = 2 // each retry delay is followed by its gaps
	snapshotSkips   = 3 // like 2, and the ranges to skip follow the history
	snapshotShared  = 4 // like 3, but it refers to Priorities; see AppendSharedSnapshot
	snapshotCounts  = 5 // like 4, and cancelled | superseded follow the ranges to skip

	snapshotRewound = 0x80 // a bit beside any version: rewindState.repeated follows that byte
)

// AppendSharedSnapshot is appendSnapshot without the lanes that the queue's Priorities have, which the owner stores
// once, and with two Withdrawals. In place of the spans, it has:
//
//	sharedFrom | the queue's own lanes, as laneMap.append writes them
func (q *Queue) AppendSharedSnapshot(dst []byte) []byte {
	return q.appendSnapshot(dst, snapshotCounts)
}

// appendSnapshot appends the queue's state in a version: everything that records determine, and nothing volatile (keys,
// lane shares, deadlines shortened by Disconnect). Two queues with the same input have the same snapshot.
//
// Numbers are uvarints, times are varints; lists begin with their count.
//
//	version u8 | generation | start | end−start | floor−start | spansEnd | acked | dead | expired | sequence |
//	5 × ( cursor of the lane − floor ) |
//	spans × ( gap after the previous one | length | lane ) |
//	sections × ( chunks skipped | full chunks, or 0 and a chunk ) |
//	consumers × ( id | holder ) | leases | delays | dying | strings × ( text ) | history × ( gap | first | last | string )
//
//	chunk: rows in use, a bit each: done, returned by lane | their sets | planes | attempts, or planes × set
//	set:   0 and 512 bytes, or the number of runs × ( gap | length )
func (q *Queue) appendSnapshot(dst []byte, version byte) []byte {
	// Encode the priorities first, because the header depends on them.
	spansEnd := q.spansEnd()
	var lanes []byte
	if version >= snapshotShared {
		lanes = q.ownLanes.append(binary.AppendUvarint(nil, q.sharedFrom))
	} else {
		lanes = q.appendSpans(nil, spansEnd)
	}
	// For a queue without priorities, every version of the broker writes the queue's start as spansEnd.
	if noSpans := len(lanes) == 1; noSpans && spansEnd == q.end {
		spansEnd = q.start
	}
	// Write the header, and then the parts in the order in which restore reads them.
	if repeated := q.rewound().repeated; repeated > 0 {
		dst = binary.AppendUvarint(append(dst, version|snapshotRewound), repeated)
	} else {
		dst = append(dst, version)
	}
	for _, v := range []uint64{uint64(q.generation), q.start, q.end - q.start, q.floor - q.start, spansEnd,
		q.acked, q.dead, q.expired, q.sequence} {
		dst = binary.AppendUvarint(dst, v)
	}
	for l := range q.lanes {
		dst = binary.AppendUvarint(dst, q.cursor(protocol.Lane(l))-q.floor)
	}
	dst = append(dst, lanes...)
	dst = q.appendSections(dst)
	dst = q.appendLeases(dst)
	dst = q.appendDelays(dst)
	dst = q.appendDying(dst)
	dst = q.appendHistory(dst)
	dst = q.appendSkips(dst)
	if version >= snapshotCounts {
		dst = binary.AppendUvarint(dst, q.Withdrawals().Cancelled)
		dst = binary.AppendUvarint(dst, q.Withdrawals().Superseded)
	}
	return dst
}

// spansEnd returns an offset from which no message has been given a priority, or been refused one. A snapshot stores it
// as the bound of its priority ranges (spans).
func (q *Queue) spansEnd() uint64 {
	end := q.end
	if q.ownLanes != nil {
		end = max(end, q.ownLanes.end)
	}
	if q.shared != nil {
		end = max(end, q.sharedFrom, q.shared.lanes.end)
	}
	return end
}

// cursor returns the offset at which the lane's fresh messages begin, according to the log.
func (q *Queue) cursor(lane protocol.Lane) uint64 { return max(q.lanes[lane].top, q.floor) }

// appendSpans writes the priorities of the messages below end for a snapshot that stands alone: a count,
// and then each range whose lane is not normal. Adjacent ranges of one lane are merged. Only messages that may never
// have been leased need a range, because the others are stored together with their lanes.
func (q *Queue) appendSpans(dst []byte, end uint64) []byte {
	var list []byte
	// open is the range that is being extended. flush writes it once the next one does not continue it.
	var open span
	count, last := uint64(0), q.floor
	flush := func() {
		if open.base < open.end {
			list = binary.AppendUvarint(binary.AppendUvarint(list, open.base-last), open.end-open.base)
			list = append(list, byte(open.lane))
			count, last = count+1, open.end
		}
	}
	add := func(s span) {
		// Below both cursors, it makes no difference if the messages are restored as normal.
		s.base = max(s.base, min(q.cursor(s.lane), q.cursor(protocol.LaneNormal)))
		switch {
		case s.base >= s.end:
		case s.base == open.end && s.lane == open.lane && open.base < open.end:
			open.end = s.end
		default:
			flush()
			open = s
		}
	}
	for base := q.floor; base < end; {
		lanes, next := q.lanesOf(base, end)
		lanes.each(base, next, q.chunkSettled, add)
		base = next
	}
	flush()
	return append(binary.AppendUvarint(dst, count), list...)
}

// appendSections writes the chunks from the floor on: consecutive full chunks as a count, and others one by one. Chunks
// with nothing to store are skipped.
func (q *Queue) appendSections(dst []byte) []byte {
	// A section is the number of chunks skipped before it, and then either a number of full chunks, or 0 and one stored
	// chunk. count counts the sections in list, and flush writes the pending full chunks as one.
	var list []byte
	count, skipped, filled := uint64(0), uint64(0), uint64(0)
	flush := func() {
		if filled > 0 {
			list = binary.AppendUvarint(binary.AppendUvarint(list, skipped), filled)
			count, skipped, filled = count+1, 0, 0
		}
	}
	for number := q.firstChunk; q.pageOf(number) < uint64(len(q.pages)); {
		p := q.pages[q.pageOf(number)]
		// A page that is absent or full stands for all of its remaining chunks.
		if p == nil || p == fullPage {
			n := pageChunks - number%pageChunks
			number += n
			if p == fullPage {
				filled += n
			} else {
				flush()
				skipped += n
			}
			continue
		}
		c := p.chunks[number%pageChunks]
		number++
		if c == fullChunk {
			filled++
			continue
		}
		flush()
		var stored snapshotChunk
		if c == nil || !stored.read(q, c, number-1) {
			skipped++
			continue
		}
		list = stored.append(append(binary.AppendUvarint(list, skipped), 0))
		count, skipped = count+1, 0
	}
	flush()
	return append(binary.AppendUvarint(dst, count), list...)
}

// snapshotChunk is a chunk as a snapshot stores it: without offsets below the floor, and without returned messages at
// or above their lane's cursor.
type snapshotChunk struct {
	rows   [1 + protocol.Lanes]bitmap // done, then returned by lane
	used   uint8                      // a bit for each row that is not empty
	planes []bitmap
	same   uint16 // the attempt count, if there are no planes
}

// read fills s from c, the chunk with that number, and reports whether there is anything to store. Messages that wait
// for their keys are stored as merely ready, since keys are read again after a restart. Offsets below the floor are
// left out, and so are ready messages from their lane's cursor on, which are restored as never leased.
func (s *snapshotChunk) read(q *Queue, c *chunk, number uint64) bool {
	first := number << chunkShift
	from := 0
	if q.floor > first {
		from = int(q.floor - first)
	}
	if c.done != nil {
		s.rows[0] = *c.done
	}
	for l := range protocol.Lanes {
		s.rows[1+l].add(c.returned[l])
		s.rows[1+l].add(c.returned[asideRow(l)])
	}
	for row := range s.rows {
		s.rows[row].clear(0, from)
		if row > 0 {
			top := q.lanes[row-1].top
			s.rows[row].clear(int(max(min(top, first+chunkSize), first)-first), chunkSize)
		}
		if s.rows[row] != (bitmap{}) {
			s.used |= 1 << row
		}
	}
	s.readAttempts(c)
	return s.used != 0
}

// readAttempts copies the attempt counts of the returned messages in s from the chunk c. If they are all equal, one
// number (s.same) is enough, even if c stores them as bit planes. Otherwise it builds as many planes as the highest
// count needs.
func (s *snapshotChunk) readAttempts(c *chunk) {
	if !c.mixed {
		// Bit 0 is the row of settled messages, so a higher bit means that there are returned ones.
		if s.used > 1 {
			s.same = c.attempts
		}
		return
	}
	// Find out whether the counts differ. all gets the bits of all counts, and so says how many planes are needed.
	var all uint16
	seen, differ := false, false
	each := func(f func(i int, n uint16)) {
		for row := 1; row < len(s.rows); row++ {
			for i := s.rows[row].next(0, chunkSize, true); i < chunkSize; i = s.rows[row].next(i+1, chunkSize, true) {
				f(i, c.attemptsOf(i))
			}
		}
	}
	each(func(_ int, n uint16) {
		differ = differ || seen && n != s.same
		s.same, seen, all = n, true, all|n
	})
	if !differ {
		return
	}
	for all>>len(s.planes) != 0 {
		s.planes = append(s.planes, bitmap{})
	}
	each(func(i int, n uint16) {
		for p := range s.planes {
			if n>>p&1 != 0 {
				s.planes[p].set(i, i+1)
			}
		}
	})
}

// append writes the chunk: the bits that say which rows are in use, those rows, and then either the common attempt
// count or the bit planes of the counts.
func (s *snapshotChunk) append(dst []byte) []byte {
	dst = append(dst, s.used)
	for row := range s.rows {
		if s.used>>row&1 != 0 {
			dst = s.rows[row].append(dst)
		}
	}
	dst = append(dst, byte(len(s.planes)))
	if len(s.planes) == 0 {
		return binary.AppendUvarint(dst, uint64(s.same))
	}
	for p := range s.planes {
		dst = s.planes[p].append(dst)
	}
	return dst
}

// append writes b run-length encoded, or as raw words if that is shorter.
func (b *bitmap) append(dst []byte) []byte {
	const rawBytes = chunkSize / 8
	if count := b.runs(); count > 0 && 2*count < rawBytes { // a run takes at least two bytes
		var runs []byte
		for i, last := b.next(0, chunkSize, true), 0; i < chunkSize; i = b.next(last, chunkSize, true) {
			stop := b.next(i, chunkSize, false)
			runs = binary.AppendUvarint(binary.AppendUvarint(runs, uint64(i-last)), uint64(stop-i))
			last = stop
		}
		if len(runs) < rawBytes {
			return append(binary.AppendUvarint(dst, uint64(count)), runs...)
		}
	}
	dst = append(dst, 0)
	for _, w := range b {
		dst = binary.LittleEndian.AppendUint64(dst, w)
	}
	return dst
}

func appendText(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// appendLeases writes consumers and leases.
//
//	lease: id | origin−floor… as varint | size | base−origin | records | attempts | lane u8 | deadline | since | consumer |
//	       gaps, from base on, as runs × ( length of a held range | length of a gap )
func (q *Queue) appendLeases(dst []byte) []byte {
	ids := slices.Sorted(maps.Keys(q.consumers))
	index := make(map[uint64]uint64, len(ids))
	dst = binary.AppendUvarint(dst, uint64(len(ids)))
	for i, id := range ids {
		index[id] = uint64(i)
		dst = appendText(binary.AppendUvarint(dst, id), q.consumers[id].holder)
	}
	dst = binary.AppendUvarint(dst, uint64(len(q.leases)))
	for _, id := range slices.Sorted(maps.Keys(q.leases)) {
		h := q.leases[id]
		dst = binary.AppendUvarint(dst, id)
		dst = binary.AppendVarint(dst, int64(h.origin-q.floor))
		for _, v := range []uint64{uint64(h.size), h.base - h.origin, uint64(h.records), uint64(h.attempts), uint64(h.lane)} {
			dst = binary.AppendUvarint(dst, v)
		}
		dst = binary.AppendVarint(binary.AppendVarint(dst, h.deadline), h.since)
		dst = binary.AppendUvarint(dst, index[h.consumer.id])
		dst = h.appendGaps(dst)
	}
	return dst
}

// appendGaps writes the offsets within the range of h that it no longer contains: the number of gaps, and for each the
// length of the held range before it and its own length.
func (h *leasedRange) appendGaps(dst []byte) []byte {
	var runs []byte
	count := uint64(0)
	base, end := h.nextRange(h.base, h.end())
	for end < h.end() {
		next, stop := h.nextRange(end, h.end())
		runs = binary.AppendUvarint(binary.AppendUvarint(runs, end-base), next-end)
		base, end = next, stop
		count++
	}
	return append(binary.AppendUvarint(dst, count), runs...)
}

// appendDelays writes the retry delays.
//
//	delay: base−floor | records | attempts | lane | due | from version 2: gaps, as those of a lease
func (q *Queue) appendDelays(dst []byte) []byte {
	var list []*leasedRange
	if q.delays != nil {
		list = slices.SortedFunc(slices.Values(*q.delays), func(a, b *leasedRange) int { return cmp.Compare(a.base, b.base) })
	}
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	for _, h := range list {
		dst = binary.AppendVarint(q.appendRange(dst, h), h.due)
		dst = h.appendGaps(dst)
	}
	return dst
}

// appendRange writes base−floor | records | attempts | lane.
func (q *Queue) appendRange(dst []byte, h *leasedRange) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, h.base-q.floor), uint64(h.records))
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(h.attempts)), uint64(h.lane))
}

// appendDying writes the dying ranges, oldest first.
//
//	dying: base−floor | records | attempts | lane | mark | since | first | reason | holder
func (q *Queue) appendDying(dst []byte) []byte {
	count := uint64(0)
	var list []byte
	for d := q.oldestDying(); d != nil; d = d.next {
		list = binary.AppendVarint(binary.AppendUvarint(q.appendRange(list, d.leasedRange), d.lettersEnd), d.since)
		first := byte(0)
		if d.firstAttempt {
			first = 1
		}
		list = appendText(appendText(append(list, first), d.reason), d.holder)
		count++
	}
	return append(binary.AppendUvarint(dst, count), list...)
}

// appendHistory writes the failure history in offset order. Each holder's name is written once and referred to by
// index.
func (q *Queue) appendHistory(dst []byte) []byte {
	offsets := slices.Sorted(maps.Keys(q.history))
	index := make(map[string]uint64)
	var texts []byte
	for _, o := range offsets {
		// index has each position plus one, so that 0 means a new name.
		if s := q.history[o].holder; index[s] == 0 {
			index[s] = uint64(len(index)) + 1
			texts = appendText(texts, s)
		}
	}
	dst = append(binary.AppendUvarint(dst, uint64(len(index))), texts...)
	dst = binary.AppendUvarint(dst, uint64(len(offsets)))
	last := q.floor
	for _, o := range offsets {
		p := q.history[o]
		dst = binary.AppendVarint(binary.AppendVarint(binary.AppendUvarint(dst, o-last), p.first), p.last)
		dst = binary.AppendUvarint(dst, index[p.holder]-1)
		last = o
	}
	return dst
}
