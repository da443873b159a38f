package queue

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"
	"sort"
	"unsafe"

	"github.com/millrace-mq/millrace/protocol"
)

// laneMap stores the lane of each offset, in at most three bits. An offset that was never set is normal, and takes no
// memory unless its chunk has others that were. The methods that only read accept a nil map.
type laneMap struct {
	blocks []laneBlock // ascending
	mixed  int         // blocks that have planes
	end    uint64      // of the highest range that was set
	cursor int         // the block at which prune continues
}

// laneBlock is either a range of whole chunks in one lane, or one chunk with several lanes.
type laneBlock struct {
	base, end uint64
	planes    *lanePlanes            // nil = all offsets are in lane
	counts    [protocol.Lanes]uint16 // with planes: the offsets of each lane
	lane      protocol.Lane
}

// lanePlanes holds the lanes of one chunk: bit i of plane p is bit p of the code of offset i.
type lanePlanes [3]bitmap

// laneCodes are stored in snapshots. That of the normal lane is 0, so that new planes are all normal.
var laneCodes = [protocol.Lanes]uint8{
	protocol.LaneCritical: 1, protocol.LaneHigh: 2, protocol.LaneNormal: 0, protocol.LaneLow: 3, protocol.LaneBackground: 4}

const (
	// pruneWindow bounds the blocks above the floor that one call of prune examines.
	pruneWindow = 64
	// maxOffset keeps the end of a chunk from overflowing.
	maxOffset = math.MaxUint64 - 1<<32
)

// word returns a mask of the offsets in word w of the chunk that are in the lane. An offset is in it if each of its
// three bits matches the lane's code.
func (p *lanePlanes) word(lane protocol.Lane, w int) uint64 {
	matches := ^uint64(0)
	for i := range p {
		if laneCodes[lane]>>i&1 != 0 {
			matches &= p[i][w]
		} else {
			matches &^= p[i][w]
		}
	}
	return matches
}

// next returns the first position in [from, to) that is in the lane, or with member false that is not; to if there is none.
func (p *lanePlanes) next(lane protocol.Lane, from, to int, member bool) int {
	for w := from / 64; w*64 < to; w++ {
		word := p.word(lane, w)
		if !member {
			word = ^word
		}
		if word &= wordMask(w, from, to); word != 0 {
			return w*64 + bits.TrailingZeros64(word)
		}
	}
	return to
}

func (p *lanePlanes) count(lane protocol.Lane, from, to int) (n int) {
	for w := from / 64; w*64 < to; w++ {
		n += bits.OnesCount64(p.word(lane, w) & wordMask(w, from, to))
	}
	return n
}

// next returns the lane's first range in [base, end), which lies in the block, or (end, end) if there is none. A block
// without planes is all in one lane and has no counts, so it matches entirely or not at all.
func (b *laneBlock) next(lane protocol.Lane, base, end uint64) (uint64, uint64) {
	if b.planes == nil && b.lane == lane {
		return base, end
	}
	if b.counts[lane] == 0 {
		return end, end
	}
	from, to, _ := clipToChunk(base, end)
	first := b.planes.next(lane, from, to, true)
	return b.base + uint64(first), b.base + uint64(b.planes.next(lane, first, to, false))
}

// count returns how many offsets of [base, end), which lies in the block, are in the lane. It reads the bitmaps only
// for a part of a chunk with several lanes, because the block has the counts for the whole chunk.
func (b *laneBlock) count(lane protocol.Lane, base, end uint64) uint64 {
	if b.planes == nil && b.lane == lane {
		return end - base
	}
	if b.counts[lane] == 0 || end-base == chunkSize {
		return uint64(b.counts[lane])
	}
	from, to, _ := clipToChunk(base, end)
	return uint64(b.planes.count(lane, from, to))
}

// fill moves the normal offsets of [base, end) to the lane. The block has planes.
func (b *laneBlock) fill(base, end uint64, lane protocol.Lane) {
	from, to, _ := clipToChunk(base, end)
	for w := from / 64; w*64 < to; w++ {
		changed := b.planes.word(protocol.LaneNormal, w) & wordMask(w, from, to)
		for i := range b.planes {
			if laneCodes[lane]>>i&1 != 0 {
				b.planes[i][w] |= changed
			}
		}
		n := uint16(bits.OnesCount64(changed))
		b.counts[protocol.LaneNormal] -= n
		b.counts[lane] += n
	}
}

func (m *laneMap) empty() bool { return m == nil || len(m.blocks) == 0 }

func (m *laneMap) bytes() int64 {
	if m == nil {
		return 0
	}
	return int64(len(m.blocks))*int64(unsafe.Sizeof(laneBlock{})) + int64(m.mixed)*int64(unsafe.Sizeof(lanePlanes{}))
}

// search returns the index of the first block that ends after offset.
func (m *laneMap) search(offset uint64) int {
	return sort.Search(len(m.blocks), func(i int) bool { return m.blocks[i].end > offset })
}

// from returns the blocks that end after offset.
func (m *laneMap) from(offset uint64) []laneBlock {
	if m.empty() {
		return nil
	}
	return m.blocks[m.search(offset):]
}

// covers reports whether offset is in a block, so that setting it takes no more memory.
func (m *laneMap) covers(offset uint64) bool {
	later := m.from(offset)
	return len(later) > 0 && later[0].base <= offset
}

// next returns the lane's first range in [base, end), or (end, end) if there is none. The range may be cut at the end
// of a chunk.
func (m *laneMap) next(lane protocol.Lane, base, end uint64) (uint64, uint64) {
	blocks := m.from(base)
	for i := 0; i < len(blocks) && blocks[i].base < end; i++ {
		b := &blocks[i]
		// Offsets that no block covers are in the normal lane, here and after the last block.
		if lane == protocol.LaneNormal && base < b.base {
			return base, b.base
		}
		stop := min(end, b.end)
		if first, last := b.next(lane, max(base, b.base), stop); first < last {
			return first, last
		}
		base = stop
	}
	if lane == protocol.LaneNormal {
		return base, end
	}
	return end, end
}

// count returns how many offsets of [base, end) are in the lane. Offsets that no block covers are in the normal lane.
func (m *laneMap) count(lane protocol.Lane, base, end uint64) (n uint64) {
	outside := end - base
	blocks := m.from(base)
	for i := 0; i < len(blocks) && blocks[i].base < end; i++ {
		b := &blocks[i]
		from, to := max(base, b.base), min(end, b.end)
		n += b.count(lane, from, to)
		outside -= to - from
	}
	if lane == protocol.LaneNormal {
		n += outside
	}
	return n
}

// each calls f, in ascending order, for the ranges of [base, end) that are not normal. It skips the chunks with several
// lanes that skip selects.
func (m *laneMap) each(base, end uint64, skip func(offset uint64) bool, f func(span)) {
	blocks := m.from(base)
	for i := 0; i < len(blocks) && blocks[i].base < end; i++ {
		b := &blocks[i]
		at, stop := max(base, b.base), min(end, b.end)
		if b.planes == nil {
			f(span{at, stop, b.lane})
			continue
		}
		if skip(at) {
			continue
		}
		for at < stop {
			lane := b.planes.laneAt(int(at % chunkSize))
			_, next := b.next(lane, at, stop)
			if lane != protocol.LaneNormal {
				f(span{at, next, lane})
			}
			at = next
		}
	}
}

// laneAt returns the lane of position i of the chunk.
func (p *lanePlanes) laneAt(i int) (lane protocol.Lane) {
	for p.word(lane, i/64)>>(i%64)&1 == 0 {
		lane++
	}
	return lane
}

// set moves the normal offsets of [base, end) to the lane, one block at a time. Calls may come in any order.
func (m *laneMap) set(base, end uint64, lane protocol.Lane) {
	m.end = max(m.end, end)
	for base < end {
		i := m.search(base)
		if covered := i < len(m.blocks) && m.blocks[i].base <= base; !covered {
			m.insert(i, base, end, lane)
		}
		b := &m.blocks[i]
		next := min(end, b.end)
		if mixed := b.planes != nil; mixed { // the other blocks have no normal offsets
			b.fill(base, next, lane)
		}
		if uniform := b.counts[lane] == chunkSize; uniform { // it needs no bitmaps any more
			m.forget(b)
			*b = laneBlock{base: b.base, end: b.end, lane: lane}
		}
		m.join(i)
		base = next
	}
}

// insert adds a block at index i for the beginning of [base, end), which no block covers yet. If the range starts with
// whole chunks, one block in that lane covers them without bitmaps. Otherwise the block is a single chunk whose offsets
// are all normal, and the caller fills in the lane.
func (m *laneMap) insert(i int, base, end uint64, lane protocol.Lane) {
	if i < len(m.blocks) {
		end = min(end, m.blocks[i].base)
	}
	b := laneBlock{base: chunkBase(base), end: chunkBase(end), lane: lane}
	if wholeChunks := b.base == base && b.end > base; !wholeChunks {
		b = laneBlock{base: b.base, end: b.base + chunkSize, planes: new(lanePlanes)}
		b.counts[protocol.LaneNormal] = chunkSize
		m.mixed++
	}
	m.blocks = slices.Insert(m.blocks, i, b)
}

// join merges block i into the one before it, if they are one range of one lane.
func (m *laneMap) join(i int) {
	if i == 0 {
		return
	}
	before, b := &m.blocks[i-1], &m.blocks[i]
	if before.planes == nil && b.planes == nil && before.lane == b.lane && before.end == b.base {
		before.end = b.end
		m.blocks = slices.Delete(m.blocks, i, i+1)
	}
}

// prune releases the memory for the lanes of settled messages. It drops all blocks below floor. Above the floor, it
// drops only chunks with several lanes, because their bitmaps take the memory. settled reports whether all messages of
// the chunk at an offset are settled. To bound its work, prune examines only pruneWindow blocks above the floor, and
// the next call continues after them.
func (m *laneMap) prune(floor uint64, settled func(offset uint64) bool) {
	if m.empty() || m.end <= floor {
		*m = laneMap{end: m.end}
		return
	}
	gone := m.search(floor)
	for i := range gone {
		m.forget(&m.blocks[i])
	}
	m.blocks = m.blocks[gone:]
	if m.cursor >= len(m.blocks) {
		m.cursor = 0
	}
	stop := min(m.cursor+pruneWindow, len(m.blocks))
	kept := slices.DeleteFunc(m.blocks[m.cursor:stop], func(b laneBlock) bool {
		unused := b.planes != nil && settled(b.base)
		if unused {
			m.forget(&b)
		}
		return unused
	})
	m.cursor += len(kept)
	m.blocks = slices.Delete(m.blocks, m.cursor, stop)
}

// forget frees the bitmaps of a block with several lanes. It is called before the block is dropped, or becomes one of a
// single lane.
func (m *laneMap) forget(b *laneBlock) {
	if b.planes != nil {
		b.planes = nil
		m.mixed--
	}
}

// append writes the map. Lengths count chunks, and a set is that of Queue.appendSnapshot.
//
//	end | blocks × ( gap after the previous one | length and lane u8, or 0 and 3 × set )
func (m *laneMap) append(dst []byte) []byte {
	if m == nil {
		m = new(laneMap)
	}
	dst = binary.AppendUvarint(dst, m.end)
	dst = binary.AppendUvarint(dst, uint64(len(m.blocks)))
	last := uint64(0)
	for i := range m.blocks {
		b := &m.blocks[i]
		dst = binary.AppendUvarint(dst, (b.base-last)/chunkSize)
		last = b.end
		if b.planes == nil {
			dst = binary.AppendUvarint(dst, (b.end-b.base)/chunkSize)
			dst = append(dst, byte(b.lane))
			continue
		}
		dst = append(dst, 0)
		for p := range b.planes {
			dst = b.planes[p].append(dst)
		}
	}
	return dst
}

// laneMap decodes the priorities that laneMap.append wrote. Each block has its distance from the previous one and its
// length, both in chunks. A length of 0 stands for one chunk with several lanes, whose bitmaps follow; any other block
// is all in one lane.
func (r *restorer) laneMap() (m laneMap) {
	m.end = r.number(maxOffset)
	last := uint64(0)
	length := func() uint64 { return chunkSize * r.number((maxOffset-min(last, maxOffset))/chunkSize) }
	for range r.count(3) {
		last += length()
		b := laneBlock{base: last, end: last + length()}
		valid := false
		if b.end > b.base {
			b.lane = protocol.Lane(r.byte())
			valid = b.lane < protocol.Lanes && b.lane != protocol.LaneNormal
		} else {
			valid = r.planes(&b)
			m.mixed++
		}
		if r.err != nil || !valid || b.base >= m.end {
			r.fail("invalid priorities")
			return laneMap{}
		}
		m.blocks = append(m.blocks, b)
		last = b.end
	}
	return m
}

// planes decodes a chunk with several lanes, and reports whether every offset has one.
func (r *restorer) planes(b *laneBlock) bool {
	b.end = b.base + chunkSize
	b.planes = &lanePlanes{r.set(), r.set(), r.set()}
	total := 0
	for lane := range protocol.Lanes {
		n := b.planes.count(lane, 0, chunkSize)
		b.counts[lane] = uint16(n)
		total += n
	}
	return total == chunkSize
}
