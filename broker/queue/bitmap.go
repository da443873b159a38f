package queue

import (
	"math/bits"

	"github.com/millrace-mq/millrace/protocol"
)

// This file stores the states of the offsets from the floor (the oldest unsettled one) on. A fresh message has never
// been leased, and a returned one is ready again. A leasedRange is a range that is leased, retrying or dying together.

const (
	chunkShift = 12
	chunkSize  = 1 << chunkShift // offsets
	chunkWords = chunkSize / 64
)

// bitmap has one bit for each offset of a chunk.
type bitmap [chunkWords]uint64

// wordMask returns the mask for word w of a bitmap, which holds the positions from 64*w on, with the bits set whose
// positions lie in [from, to).
func wordMask(w, from, to int) uint64 {
	m := ^uint64(0)
	if from > w*64 {
		m <<= uint(from - w*64)
	}
	if to < w*64+64 {
		m &= 1<<uint(max(to-w*64, 0)) - 1
	}
	return m
}

// set sets the bits [from, to).
func (b *bitmap) set(from, to int) {
	for w := from / 64; w*64 < to; w++ {
		b[w] |= wordMask(w, from, to)
	}
}

// clear clears the bits [from, to).
func (b *bitmap) clear(from, to int) {
	for w := from / 64; w*64 < to; w++ {
		b[w] &^= wordMask(w, from, to)
	}
}

func (b *bitmap) has(i int) bool { return b[i/64]>>(i%64)&1 != 0 }

// next returns the first i in [from, to) whose bit is value; to if there is none.
func (b *bitmap) next(from, to int, value bool) int {
	var flip uint64
	if !value {
		flip = ^flip
	}
	for w := from / 64; w*64 < to; w++ {
		if m := (b[w] ^ flip) & wordMask(w, from, to); m != 0 {
			return w*64 + bits.TrailingZeros64(m)
		}
	}
	return to
}

// count returns how many bits in [from, to) are set.
func (b *bitmap) count(from, to int) int {
	n := 0
	for w := from / 64; w*64 < to; w++ {
		n += bits.OnesCount64(b[w] & wordMask(w, from, to))
	}
	return n
}

// add sets the bits of other, which may be nil.
func (b *bitmap) add(other *bitmap) {
	for w := 0; other != nil && w < chunkWords; w++ {
		b[w] |= other[w]
	}
}

// runs returns the number of ranges of set bits. A snapshot uses it to choose between run-length encoding and raw
// words. A range begins at each set bit whose lower neighbor, which may lie in the previous word, is clear.
func (b *bitmap) runs() (n int) {
	carry := uint64(0)
	for _, word := range b {
		n += bits.OnesCount64(word &^ (word<<1 | carry))
		carry = word >> 63
	}
	return n
}

// asideRow returns the index in chunk.returned of the bitmap for a lane's messages that are set aside, which means that
// they wait for their keys. These bitmaps follow those of the messages that can be leased.
func asideRow(lane protocol.Lane) int { return int(protocol.Lanes + lane) }

// chunkBase returns the first offset of the chunk that contains offset.
func chunkBase(offset uint64) uint64 { return offset &^ (chunkSize - 1) }

// chunk holds the state of 4,096 offsets: which are settled, which are ready but not fresh, and which are held. The
// attempt count of the returned messages is one number if they all have the same, and otherwise a set of bit planes:
// bit i of plane p is bit p of the count of offset i. Bitmaps are allocated on demand and recycled when empty.
//
//	done         0 1 0 1 1 …   settled
//	returned[l]  1 0 0 0 0 …   ready again in lane l; returned[asideRow(l)]: waits for its key
//	planes       0 …           bit 0 of the attempt counts
//	             1 …           bit 1
//	leasedRanges ──▶ lease ──▶ delay ──▶ …    the leasedRanges that begin in this chunk
type chunk struct {
	done         *bitmap
	returned     [2 * protocol.Lanes]*bitmap
	planes       []*bitmap
	leasedRanges *leasedRange
	settled      uint16 // number of bits set in done
	ready        uint16 // number of bits set in returned
	attempts     uint16 // attempt count of every returned message, unless mixed
	mixed        bool   // the attempt counts differ, and are in planes
}

// fullChunk is shared by all chunks whose offsets are all settled. It is read-only.
var fullChunk = func() *chunk {
	c := &chunk{done: new(bitmap), settled: chunkSize}
	c.done.set(0, chunkSize)
	return c
}()

const (
	pageShift  = 6
	pageChunks = 1 << pageShift // 262,144 offsets
)

// page is a group of consecutive chunks; a chunk without state is nil. When one old message stays unsettled, the
// settled messages after it, even a billion, cost only 8 bytes per page.
type page struct {
	chunks [pageChunks]*chunk
	full   uint8 // number of chunks that were set to fullChunk
}

// fullPage is shared by all pages whose chunks are all full. It is read-only.
var fullPage = func() *page {
	p := &page{full: pageChunks}
	for i := range p.chunks {
		p.chunks[i] = fullChunk
	}
	return p
}()

// freeLists holds objects for reuse, at most maxSpare of each type.
type freeLists struct {
	pages        []*page
	chunks       []*chunk
	bitmaps      []*bitmap
	leasedRanges []*leasedRange
	gaps         []*gaps
	consumers    []*consumer
	ranges       []*waitRange
	pieces       []piece // scratch buffer of piecesIn
}

const maxSpare = 64

// takeSpare returns a zeroed object from the free list, or a new one if the list is empty.
func takeSpare[T any](list *[]*T) *T {
	if n := len(*list); n > 0 {
		x := (*list)[n-1]
		*list = (*list)[:n-1]
		return x
	}
	return new(T)
}

// keepSpare adds x, which must be zeroed, to the free list if there is room.
func keepSpare[T any](list *[]*T, x *T) {
	if len(*list) < maxSpare {
		*list = append(*list, x)
	}
}

// spares returns the free lists, allocating them first if necessary.
func (q *Queue) spares() *freeLists {
	if q.spare == nil {
		q.spare = new(freeLists)
	}
	return q.spare
}

// newBitmap returns an empty bitmap, and counts it for the estimate that Memory returns.
func (q *Queue) newBitmap() *bitmap {
	q.bitmaps++
	return takeSpare(&q.spares().bitmaps)
}

// dropBitmap recycles a bitmap from newBitmap, and removes it from the memory estimate.
func (q *Queue) dropBitmap(b *bitmap) {
	q.bitmaps--
	*b = bitmap{}
	keepSpare(&q.spares().bitmaps, b)
}

// pageOf returns the index in q.pages of the page that contains the chunk with that number.
func (q *Queue) pageOf(number uint64) uint64 { return number>>pageShift - q.firstChunk>>pageShift }

// chunkOf returns the chunk of offset, or nil if the chunk has no state. offset must not be below the floor.
func (q *Queue) chunkOf(offset uint64) *chunk {
	number := offset >> chunkShift
	if i := q.pageOf(number); i < uint64(len(q.pages)) && q.pages[i] != nil {
		return q.pages[i].chunks[number%pageChunks]
	}
	return nil
}

// makeChunk returns the chunk of offset, allocating it first if necessary.
func (q *Queue) makeChunk(offset uint64) *chunk {
	number := offset >> chunkShift
	c := &q.makePage(number).chunks[number%pageChunks]
	if *c == nil {
		*c = takeSpare(&q.spares().chunks)
	}
	return *c
}

// makePage returns the page that contains the chunk with that number, allocating it first if necessary.
func (q *Queue) makePage(number uint64) *page {
	i := q.pageOf(number)
	for uint64(len(q.pages)) <= i {
		q.pages = append(q.pages, nil)
	}
	if q.pages[i] == nil {
		q.pages[i] = takeSpare(&q.spares().pages)
	}
	return q.pages[i]
}

// markFull records that every offset of the chunk with that number is settled. To save memory, the chunk is replaced by
// the shared fullChunk, and a page that has only such chunks by the shared fullPage.
func (q *Queue) markFull(number uint64) {
	p := q.makePage(number)
	p.chunks[number%pageChunks] = fullChunk
	if p.full++; p.full == pageChunks {
		q.pages[q.pageOf(number)] = fullPage
		*p = page{}
		keepSpare(&q.spares().pages, p)
	}
}

// nextChunk returns the first chunk from number on that has state and is not full, or nil if there is none.
func (q *Queue) nextChunk(number uint64) (uint64, *chunk) {
	for i := q.pageOf(number); i < uint64(len(q.pages)); i = q.pageOf(number) {
		if p := q.pages[i]; p != nil && p != fullPage {
			for n := number % pageChunks; n < pageChunks; n++ {
				if p.chunks[n] != nil && p.chunks[n] != fullChunk {
					return number&^(pageChunks-1) | n, p.chunks[n]
				}
			}
		}
		number = (number>>pageShift + 1) << pageShift
	}
	return number, nil
}

// clipToChunk cuts [base, end) at the end of base's chunk. It returns the result as bit positions [from, to) in that
// chunk, and the offset next at which the remainder begins.
func clipToChunk(base, end uint64) (from, to int, next uint64) {
	next = min(end, (base>>chunkShift+1)<<chunkShift)
	from = int(base % chunkSize)
	return from, from + int(next-base), next
}

// markSettled records that the messages [base, end), which the caller has detached from their previous state, are
// settled. It frees their keys, and takes them out of the count that History reports. If the range begins at the floor
// (the oldest unsettled offset), the floor simply rises. Otherwise an older message is still unsettled, so the range is
// marked in the bitmaps of its chunks.
func (q *Queue) markSettled(base, end uint64) {
	if q.tracker != nil {
		q.unlock(base, end)
	}
	if q.rare != nil {
		q.rare.rewound.history -= q.rare.rewound.historyIn(base, end)
	}
	if base == q.floor {
		q.floor = end
		q.raiseFloor()
		return
	}
	for base < end {
		from, to, next := clipToChunk(base, end)
		c := q.makeChunk(base)
		if c.done == nil {
			c.done = q.newBitmap()
		}
		c.done.set(from, to)
		// A chunk whose messages are all settled is replaced by a shared marker, which frees its bitmap.
		if c.settled += uint16(to - from); c.settled == chunkSize {
			q.markFull(base >> chunkShift)
			q.dropChunk(c)
		}
		base = next
	}
}

// raiseFloor advances the floor, the oldest unsettled offset, past the messages that were settled out of order, and
// frees the chunks below it. It skips a fully settled page in one step, and otherwise searches each chunk's bitmap for
// the first unsettled offset.
func (q *Queue) raiseFloor() {
	for q.floor < q.end {
		if i := q.pageOf(q.floor >> chunkShift); i < uint64(len(q.pages)) && q.pages[i] == fullPage {
			q.floor = (q.floor>>(chunkShift+pageShift) + 1) << (chunkShift + pageShift)
			continue
		}
		c := q.chunkOf(q.floor)
		if c == nil || c.done == nil {
			break
		}
		from := int(q.floor % chunkSize)
		n := c.done.next(from, chunkSize, false) - from
		q.floor += uint64(n)
		if n == 0 || q.floor%chunkSize != 0 {
			break
		}
	}
	if first := q.floor >> chunkShift; first != q.firstChunk {
		q.dropBelow(first)
	}
}

// dropBelow is called when the floor has moved into the chunk numbered first. It recycles the chunks below that one and
// the pages that lie entirely below it, and shifts q.pages, whose first page must contain the floor.
func (q *Queue) dropBelow(first uint64) {
	gone := min(q.pageOf(first), uint64(len(q.pages)))
	for i, p := range q.pages {
		number := q.firstChunk&^(pageChunks-1) + uint64(i)*pageChunks
		if number >= first {
			break
		}
		if p == nil || p == fullPage {
			continue
		}
		for n := uint64(0); n < pageChunks && number+n < first; n++ {
			q.dropChunk(p.chunks[n])
			p.chunks[n] = nil
		}
		if uint64(i) < gone {
			*p = page{}
			keepSpare(&q.spares().pages, p)
		}
	}
	left := copy(q.pages, q.pages[gone:])
	clear(q.pages[left:])
	q.pages = q.pages[:left]
	q.firstChunk = first
}

// dropChunk recycles a chunk whose messages are all settled. It ignores nil and the shared fullChunk. A chunk that
// still has ready or held messages means that the queue's state is corrupt.
func (q *Queue) dropChunk(c *chunk) {
	if c == nil || c == fullChunk {
		return
	}
	if c.ready != 0 || c.leasedRanges != nil {
		panic("queue: released a chunk with pending messages")
	}
	if c.done != nil {
		q.dropBitmap(c.done)
	}
	*c = chunk{}
	keepSpare(&q.spares().chunks, c)
}

// addReturned marks positions [from, to) of c as ready again after that many attempts. row is their lane, or its
// asideRow if they wait for their keys. The chunk stores a single attempt count while all of its returned messages have
// the same one, and changes to bit planes (see chunk) when they differ.
func (q *Queue) addReturned(c *chunk, row, from, to int, attempts uint16) {
	if c.ready == 0 {
		c.attempts = attempts
	} else if !c.mixed && c.attempts != attempts {
		q.splitIntoPlanes(c)
	}
	if c.returned[row] == nil {
		c.returned[row] = q.newBitmap()
	}
	c.returned[row].set(from, to)
	c.ready += uint16(to - from)
	for p := 0; c.mixed && attempts>>p != 0; p++ {
		if attempts>>p&1 != 0 {
			q.plane(c, p).set(from, to)
		}
	}
}

// plane returns bit plane p of a chunk with mixed attempt counts, allocating it first if necessary.
func (q *Queue) plane(c *chunk, p int) *bitmap {
	for len(c.planes) <= p {
		c.planes = append(c.planes, nil)
	}
	if c.planes[p] == nil {
		c.planes[p] = q.newBitmap()
	}
	return c.planes[p]
}

// splitIntoPlanes is called when the returned messages of a chunk stop having one attempt count in common. It writes
// that count into the bit planes (see chunk) for each of those messages, so that further ones can have other counts.
func (q *Queue) splitIntoPlanes(c *chunk) {
	c.mixed = true
	for p := 0; c.attempts>>p != 0; p++ {
		if c.attempts>>p&1 == 0 {
			continue
		}
		plane := q.plane(c, p)
		for _, b := range c.returned {
			plane.add(b)
		}
	}
}

// removeReturned clears positions [from, to) in a row of c.returned, and returns how many were set. It also clears their
// attempt counts, so the caller removes the other positions from their row too.
func (q *Queue) removeReturned(c *chunk, row, from, to int) (removed int) {
	if c.returned[row] == nil {
		return 0
	}
	removed = c.returned[row].count(from, to)
	c.returned[row].clear(from, to)
	c.ready -= uint16(removed)
	for _, plane := range c.planes {
		if plane != nil {
			plane.clear(from, to)
		}
	}
	if *c.returned[row] == (bitmap{}) {
		q.dropBitmap(c.returned[row])
		c.returned[row] = nil
	}
	if c.ready == 0 {
		for _, plane := range c.planes {
			if plane != nil {
				q.dropBitmap(plane)
			}
		}
		c.planes, c.mixed, c.attempts = nil, false, 0
	}
	return removed
}

// attemptsOf returns the attempt count of the returned message at position i.
func (c *chunk) attemptsOf(i int) uint16 {
	if !c.mixed {
		return c.attempts
	}
	var n uint16
	for p, plane := range c.planes {
		if plane != nil && plane.has(i) {
			n |= 1 << p
		}
	}
	return n
}

// sameAttemptsEnd returns the first position in [from, to) whose attempt count differs from that of from, or to.
// Messages are leased and listed in ranges with one attempt count, and this is where such a range ends. The counts
// differ where any of their bit planes does.
func (c *chunk) sameAttemptsEnd(from, to int) int {
	for _, plane := range c.planes {
		if plane != nil {
			to = plane.next(from, to, !plane.has(from))
		}
	}
	return to
}
