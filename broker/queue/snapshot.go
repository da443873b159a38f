package queue

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// The snapshot versions, stored in the first byte. AppendSnapshot writes the lowest one that can represent the queue.
const (
	snapshotVersion = 1
	snapshotGaps    = 2 // each retry delay is followed by its gaps
	snapshotSkips   = 3 // like 2, and the ranges to skip follow the history
)

// AppendSnapshot appends the queue's state to dst: everything that records determine, and nothing volatile (keys,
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
func (q *Queue) AppendSnapshot(dst []byte) []byte {
	version := byte(snapshotVersion)
	if q.delays != nil && slices.ContainsFunc(*q.delays, func(h *hold) bool { return h.left != h.records }) {
		version = snapshotGaps
	}
	if q.hasSkips() {
		version = snapshotSkips
	}
	dst = append(dst, version)
	for _, v := range []uint64{uint64(q.generation), q.start, q.end - q.start, q.floor - q.start, q.spansEnd,
		q.acked, q.dead, q.expired, q.sequence} {
		dst = binary.AppendUvarint(dst, v)
	}
	for l := range q.lanes {
		dst = binary.AppendUvarint(dst, q.cursor(protocol.Lane(l))-q.floor)
	}
	dst = q.appendSpans(dst)
	dst = q.appendSections(dst)
	dst = q.appendLeases(dst)
	dst = q.appendDelays(dst, version)
	dst = q.appendDying(dst)
	return q.appendSkips(q.appendHistory(dst))
}

// cursor returns the offset at which the lane's fresh messages begin, according to the log.
func (q *Queue) cursor(lane protocol.Lane) uint64 { return max(q.lanes[lane].top, q.floor) }

func (q *Queue) appendSpans(dst []byte) []byte {
	var kept []span
	for _, s := range q.spans {
		if s.base = max(s.base, q.spanNeededFrom(&s)); s.base < s.end {
			kept = append(kept, s)
		}
	}
	dst = binary.AppendUvarint(dst, uint64(len(kept)))
	last := q.floor
	for _, s := range kept {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, s.base-last), s.end-s.base)
		dst = append(dst, byte(s.lane))
		last = s.end
	}
	return dst
}

// appendSections writes the chunks from the floor on: consecutive full chunks as a count, and others one by one. Chunks
// with nothing to store are skipped.
func (q *Queue) appendSections(dst []byte) []byte {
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

// read fills s from c, and reports whether there is anything to store.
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
		if c.returned[l] != nil {
			s.rows[1+l] = *c.returned[l]
		}
	}
	if c.returned[asideRow] != nil {
		s.readAside(q.ordered, c.returned[asideRow], first)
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

// readAside adds the messages that wait for their keys to the rows of their lanes.
func (s *snapshotChunk) readAside(o *ordered, waiting *bitmap, first uint64) {
	if bits.OnesCount8(o.lanes) == 1 { // all are in one lane, so no lookup per message is needed
		row := &s.rows[1+bits.TrailingZeros8(o.lanes)]
		for w := range waiting {
			row[w] |= waiting[w]
		}
		return
	}
	for i := waiting.next(0, chunkSize, true); i < chunkSize; i = waiting.next(i+1, chunkSize, true) {
		s.rows[1+o.aside[first+uint64(i)].lane].set(i, i+1)
	}
}

// readAttempts sets s.same if all returned messages in s have the same attempt count, and otherwise builds s.planes.
func (s *snapshotChunk) readAttempts(c *chunk) {
	if !c.mixed {
		if s.used > 1 {
			s.same = c.attempts
		}
		return
	}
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
	var runs []byte
	count, last := uint64(0), 0
	for i := b.next(0, chunkSize, true); i < chunkSize && len(runs) < chunkSize/8; count++ {
		stop := b.next(i, chunkSize, false)
		runs = binary.AppendUvarint(binary.AppendUvarint(runs, uint64(i-last)), uint64(stop-i))
		last = stop
		i = b.next(stop, chunkSize, true)
	}
	if len(runs) < chunkSize/8 && count > 0 {
		return append(binary.AppendUvarint(dst, count), runs...)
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

func (h *hold) appendGaps(dst []byte) []byte {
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
func (q *Queue) appendDelays(dst []byte, version byte) []byte {
	var list []*hold
	if q.delays != nil {
		list = slices.SortedFunc(slices.Values(*q.delays), func(a, b *hold) int { return cmp.Compare(a.base, b.base) })
	}
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	for _, h := range list {
		dst = binary.AppendVarint(q.appendHold(dst, h), h.due)
		if version >= snapshotGaps {
			dst = h.appendGaps(dst)
		}
	}
	return dst
}

// appendHold writes base−floor | records | attempts | lane.
func (q *Queue) appendHold(dst []byte, h *hold) []byte {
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
		list = binary.AppendVarint(binary.AppendUvarint(q.appendHold(list, d.hold), d.mark), d.since)
		first := byte(0)
		if d.first {
			first = 1
		}
		list = appendText(appendText(append(list, first), d.reason), d.holder)
		count++
	}
	return append(binary.AppendUvarint(dst, count), list...)
}

func (q *Queue) appendHistory(dst []byte) []byte {
	offsets := slices.Sorted(maps.Keys(q.history))
	index := make(map[string]uint64)
	var texts []byte
	for _, o := range offsets {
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
