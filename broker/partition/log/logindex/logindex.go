package logindex

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
)

// This file remembers roughly which parts of a log have the records about a key, such as an offset or a ticket.
// It has no clock, lock or I/O.

const (
	minShift = 10
	// BlockKeys is how many consecutive keys share their ranges, until maxBlocks forces larger blocks.
	BlockKeys = 1 << minShift

	maxBlocks = 16384
	maxRanges = 8  // of a block
	minGap    = 64 // frames between two ranges; reading fewer costs no more than a seek
)

// Range is the frames with the indexes First to Last.
type Range struct{ First, Last uint64 }

type block struct {
	number uint64  // its first key, shifted
	ranges []Range // ascending and disjoint
}

// Index maps keys to ranges that include all of their records. The zero value is empty.
//
// Ownership: not safe for concurrent use. Bounds: maxBlocks blocks of 48 to 288 bytes.
type Index struct {
	blocks  []block // ascending
	doubled uint64  // how often the size of the blocks was doubled

	// The keys below unknownKeys may also have records anywhere up to the index unknownLast.
	unknownKeys, unknownLast uint64
}

// Unknown returns an index for a log whose existing frames were never indexed. For any key below keys, Find then
// includes all frames up to the index last.
func Unknown(keys, last uint64) Index { return Index{unknownKeys: keys, unknownLast: last} }

// Block returns the number of a key's block.
func (x *Index) Block(key uint64) uint64 { return key >> (minShift + x.doubled) }

// Len is the number of blocks.
func (x *Index) Len() int { return len(x.blocks) }

// blockMemory is what a block with two ranges takes, in bytes. Most have one.
const blockMemory = 64

// Memory estimates the bytes of the index.
func (x *Index) Memory() int64 { return int64(len(x.blocks)) * blockMemory }

// Coarsen about halves the memory of an index with several blocks. Find then returns longer ranges.
func (x *Index) Coarsen() {
	if len(x.blocks) > 1 {
		x.double()
	}
}

// search returns the position of the block with that number, or where it would go, and whether it exists. It tries the
// last block first, because new records are mostly about the newest keys.
func (x *Index) search(number uint64) (int, bool) {
	if last := len(x.blocks) - 1; last >= 0 && x.blocks[last].number == number {
		return last, true
	}
	return slices.BinarySearchFunc(x.blocks, number, func(b block, n uint64) int { return cmp.Compare(b.number, n) })
}

// Add records that the frames r have records about the keys first to last. If that would need more than maxBlocks
// blocks, it first makes the blocks larger, which bounds memory. Calls must follow the order of the log, but may be
// repeated.
func (x *Index) Add(first, last uint64, r Range) {
	for uint64(len(x.blocks))+x.Block(last)-x.Block(first) >= maxBlocks {
		x.double()
	}
	for number := x.Block(first); number <= x.Block(last); number++ {
		i, found := x.search(number)
		if !found {
			x.blocks = slices.Insert(x.blocks, i, block{number: number})
		}
		x.blocks[i].ranges = extend(x.blocks[i].ranges, r)
	}
}

// extend adds r to the end of a block's ranges, and merges it with the last one if the gap is too small to be worth a
// seek. If the list would exceed maxRanges, it merges the two ranges that are closest together, which adds the fewest
// frames to read.
func extend(list []Range, r Range) []Range {
	if last := len(list) - 1; last >= 0 && r.First <= list[last].Last+minGap {
		list[last].Last = max(list[last].Last, r.Last)
		return list
	}
	list = append(list, r)
	if len(list) <= maxRanges {
		return list
	}
	gapBefore := func(i int) uint64 { return list[i].First - list[i-1].Last }
	closest := 1
	for i := 2; i < len(list); i++ {
		if gapBefore(i) < gapBefore(closest) {
			closest = i
		}
	}
	list[closest-1].Last = list[closest].Last
	return slices.Delete(list, closest, closest+1)
}

// union returns a new list that covers both.
func union(a, b []Range) (list []Range) {
	for _, r := range Merge(slices.Concat(a, b)) {
		list = extend(list, r)
	}
	return list
}

// Merge sorts ranges and joins those that overlap. It reuses the list.
func Merge(list []Range) []Range {
	slices.SortFunc(list, func(a, b Range) int { return cmp.Compare(a.First, b.First) })
	merged := list[:0]
	for _, r := range list {
		if last := len(merged) - 1; last >= 0 && r.First <= merged[last].Last {
			merged[last].Last = max(merged[last].Last, r.Last)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

// double makes each block cover twice as many keys, by joining the blocks in pairs. That saves memory, and makes
// lookups read more.
func (x *Index) double() {
	var joined []block
	for _, b := range x.blocks {
		b.number /= 2
		if last := len(joined) - 1; last >= 0 && joined[last].number == b.number {
			joined[last].ranges = union(joined[last].ranges, b.ranges)
		} else {
			joined = append(joined, b)
		}
	}
	x.blocks = joined
	x.doubled++
}

// Find returns the ranges of frames that include all records about a key, in ascending order. They include the part of
// the log that was never indexed, if that may concern the key. The caller may modify the result.
func (x *Index) Find(key uint64) []Range {
	var unknown, known []Range
	if key < x.unknownKeys {
		unknown = []Range{{1, x.unknownLast}}
	}
	if i, found := x.search(x.Block(key)); found {
		known = x.blocks[i].ranges
	}
	return union(unknown, known)
}

// FindGroup is Find for a caller that goes through many keys in order. It returns the ranges for all keys from key up
// to just before end, which is the end of the key's block. The keys that may be in the unindexed part of the log form
// one group, so that this part is read only once.
func (x *Index) FindGroup(key uint64) (ranges []Range, end uint64) {
	lastBlock := x.Block(key)
	if key < x.unknownKeys {
		ranges, lastBlock = []Range{{1, x.unknownLast}}, x.Block(x.unknownKeys-1)
	}
	for i, _ := x.search(x.Block(key)); i < len(x.blocks) && x.blocks[i].number <= lastBlock; i++ {
		ranges = append(ranges, x.blocks[i].ranges...)
	}
	return Merge(ranges), (lastBlock + 1) << (minShift + x.doubled)
}

// Trim is called when the log no longer has the frames before the index first. It forgets the blocks that point only
// there. An index that becomes empty returns to the smallest block size.
func (x *Index) Trim(first uint64) {
	x.blocks = slices.DeleteFunc(x.blocks, func(b block) bool { return b.ranges[len(b.ranges)-1].Last < first })
	if len(x.blocks) == 0 {
		x.blocks, x.doubled = nil, 0
	}
}

// AppendSnapshot appends the index as uvarints. A gap counts from the previous block, or from the end of the block's
// previous range.
//
//	doubled | unknownKeys | unknownLast | count | count × ( gap | count | count × ( gap | last−first ) )
func (x *Index) AppendSnapshot(dst []byte) []byte {
	put := func(a, b uint64) { dst = binary.AppendUvarint(binary.AppendUvarint(dst, a), b) }
	put(x.doubled, x.unknownKeys)
	put(x.unknownLast, uint64(len(x.blocks)))
	number := uint64(0)
	for _, b := range x.blocks {
		put(b.number-number, uint64(len(b.ranges)))
		number = b.number
		last := uint64(0)
		for _, r := range b.ranges {
			put(r.First-last, r.Last-r.First)
			last = r.Last
		}
	}
	return dst
}

// ErrSnapshot is the error of Restore.
var ErrSnapshot = errors.New("logindex: invalid snapshot")

// Restore reads what AppendSnapshot wrote. src is untrusted.
func Restore(src []byte) (Index, error) {
	const largest = 1<<63 - 1
	bad := false
	// next reads a number that must lie between least and most. Otherwise it sets bad and discards the rest of src.
	next := func(least, most uint64) uint64 {
		v, n := binary.Uvarint(src)
		if n <= 0 || v < least || v > most {
			bad, src = true, nil
			return 0
		}
		src = src[n:]
		return v
	}
	x := Index{doubled: next(0, 63-minShift), unknownKeys: next(0, largest), unknownLast: next(0, largest)}
	number := uint64(0)
	// Each block's number, and each bound of its ranges, is stored as the distance from the one before.
	for i := range next(0, maxBlocks) {
		number += next(min(i, 1), largest-number)
		b, last := block{number: number}, uint64(0)
		for range next(1, maxRanges) {
			first := last + next(0, largest-last)
			last = first + next(0, largest-first)
			b.ranges = append(b.ranges, Range{first, last})
		}
		x.blocks = append(x.blocks, b)
	}
	if bad || len(src) > 0 {
		return Index{}, ErrSnapshot
	}
	return x, nil
}
