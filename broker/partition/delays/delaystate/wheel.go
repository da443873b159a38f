package delaystate

import (
	"math"
	"math/bits"
)

// A Wheel sorts entries by the tick in which they are due; a tick is 10 ms. The cursor is the
// tick up to which buckets are emptied. An entry that is due in a later tick is stored in the level
// of the highest digit in which that tick differs from the cursor:
//
//	tick     bits ..26 │ 25..20 │ 19..14 │ 13..8  │ 7..0
//	level              │   3    │   2    │   1    │  0
//	buckets            │  64    │  64    │  64    │ 256        = 448
//	of                 │ 2.91 h │ 2.73 m │ 2.56 s │ 10 ms      = 7.76 days
//
//	 dueList, extra level 0      level 1      level 2      level 3 (a ring)   overflow
//	 tick ≤ cursor │ ░░█░░█░░░ │ ░░░█░░░░░ │ ░█░░░░░░░ │ ░░░█░░█░░ │ heap by due
//	 ◀── earlier ────────────────────────────────────────────────────────────── later ──▶
//
// Every entry of a level is therefore due before any entry of the next. Bitmaps locate the first
// occupied bucket, which is the next one to empty, so empty ticks cost nothing.
// Emptying a bucket sets the cursor to the bucket's first tick and places its entries again,
// in a lower level or, sorted by the time due, in the due list. Level 3 is a ring: bucket (tick>>20)
// mod 64, for the 63 that follow the cursor's. Later entries wait in the overflow heap until
// the cursor brings them into the range of level 3.
//
// The due list and the extra heap (entries inserted after their tick was reached) are compared
// with the exact time, so an entry does not fire early or wait for the next tick.
//
// Lists are doubly linked by slot through the slab:
//
//	heads[b] ──▶ slot ◀──▶ slot ◀──▶ slot ──▶ 0
//
// After Varghese and Lauck, "Hashed and Hierarchical Timing Wheels" (1987), with levels chosen
// by differing digits as in the timer of tokio.
const (
	tick = 10_000_000 // ns

	level0Bits = 8 // 256 buckets
	levelBits  = 6 // 64 buckets each
	topShift   = level0Bits + 2*levelBits
	ringSize   = 1 << levelBits               // buckets of level 3
	reach      = 1 << (topShift + levelBits)  // ticks
	buckets    = 1<<level0Bits + 3<<levelBits // of all levels
	rewindGap  = 1 << level0Bits              // ticks that the clock may step back before all entries are placed again
	scanBound  = 64                           // entries of a bucket that Next looks at
	drainStep  = 1 << 14                      // entries that a Book places in one Take: half a millisecond
	releaseCap = 1 << 16                      // entries: memory for more is released when the wheel is empty
	chunkBits  = 7                            // entries of a chunk of the slab: 128, 4 KiB
	slotBits   = 28                           // of the number of a slot
	maxSlots   = 1 << slotBits                // slot 0 is reserved
	whereMask  = 1<<whereBits - 1             // of an entry's mark
	whereBits  = 16                           // of an entry's mark
	inDueList  = buckets                      // prev is the run, next the position
	inExtra    = buckets + 1                  // next is the position
	inOverflow = buckets + 2                  // next is the position
)

// entry is one timer: 32 bytes.
type entry struct {
	due   int64
	value uint64
	mark  uint64 // insertion number << 16 | its list or heap; 0 = free
	next  uint32 // next slot in its list or the free list; its position in a heap or the due list
	prev  uint32 // slot
}

// Wheel is a set of entries, each a value with a due time. The zero Wheel is empty and ready to use.
//
// Ownership: not safe for concurrent use; the owner holds a lock. Bounds: it panics above 2^28 − 1 entries; the
// owner has a lower limit. An entry takes 32 bytes, in chunks of 4 KiB, plus 4 beyond 7.7 days and 24 while it is
// due but not fired. The buckets take 2 KiB from the first insert. insert and cancel do not allocate once the slab
// has grown. Peak memory is kept, and released when the wheel empties after holding more than 65536 entries.
type Wheel struct {
	cursor int64 // tick; every entry in a level is due after it
	now    int64 // ns; the time of the last set
	seq    uint64
	count  int
	// byValue orders equal due times by value instead of insertion.
	byValue bool

	chunks []*[1 << chunkBits]entry // the slab
	free   uint32                   // first free slot
	used   uint32                   // slots ever taken from the chunks, slot 0 included

	heads    *[buckets]uint32 // first slot of each list; 0 = empty
	level0   [4]uint64        // which lists are not empty
	levels   [3]uint64        // of level 1, 2, 3
	draining int              // 1 + the bucket that is being emptied; the due list is not merged until that ends; 0 = none
	dueList  dueList
	extra    []uint32 // heap of slots
	overflow []uint32 // heap of slots
}

// tickOf returns the tick that contains a time. Times before 1970 count as its first tick.
func tickOf(ns int64) int64 { return max(ns, 0) / tick }

// at returns the entry of a slot.
func (w *Wheel) at(slot uint32) *entry {
	return &w.chunks[slot>>chunkBits][slot&(1<<chunkBits-1)]
}

// insert adds an entry and returns its slot.
func (w *Wheel) insert(due int64, value uint64) uint32 {
	slot := w.take()
	w.seq++
	e := w.at(slot)
	e.due, e.value, e.mark = due, value, w.seq<<whereBits
	w.count++
	w.place(slot)
	return slot
}

// Next returns a time before which nothing is due, or math.MaxInt64 if the wheel is empty. It is the due time
// of the first entry or, if its bucket has more than 64, the bucket's first tick. A caller that sleeps until Next
// wakes needlessly at most once for each bucket that an entry passes through.
func (w *Wheel) Next() int64 {
	if w.heads == nil || w.count == 0 {
		return math.MaxInt64
	}
	next := int64(math.MaxInt64)
	// A bucket is being drained, and the list of due entries is not sorted yet. The current tick is a safe bound.
	if w.draining != 0 {
		if len(w.extra) != 0 {
			next = min(next, w.at(w.extra[0]).due)
		}
		return min(next, w.cursor*tick)
	}
	if slot := w.front(); slot != 0 {
		return min(next, w.at(slot).due)
	}
	// Search the first bucket that has entries, up to scanBound of them.
	if b, start := w.first(); b >= 0 {
		slot := w.heads[b]
		for n := 0; slot != 0; n++ {
			if n == scanBound {
				return min(next, start*tick)
			}
			next = min(next, w.at(slot).due)
			slot = w.at(slot).next
		}
		return next
	}
	if len(w.overflow) != 0 {
		next = min(next, w.at(w.overflow[0]).due)
	}
	return next
}

// set updates the time. After a large step it places all entries again, which is cheaper than emptying each bucket
// (forward) or keeping new entries in the extra heap (backward).
func (w *Wheel) set(now int64) {
	w.now = now
	t := tickOf(now)
	switch {
	case w.count == 0:
		w.cursor = t
	case t-w.cursor >= reach, w.cursor-t > rewindGap:
		w.replace(t)
	}
}

// ready returns the slot of the first entry that is due, or 0. It empties one bucket at a time, so that the work after
// a long pause is spread over many calls. It places up to most entries of a bucket; if it returns 0 with draining set,
// call it again.
func (w *Wheel) ready(most int) uint32 {
	if w.count == 0 {
		return 0
	}
	for {
		if w.draining != 0 && !w.drain(most) {
			return 0
		}
		// The front entry is the earliest of all, so nothing is due if it is not.
		if slot := w.front(); slot != 0 {
			if w.at(slot).due > w.now {
				return 0
			}
			return slot
		}
		if !w.step(tickOf(w.now)) {
			return 0
		}
	}
}

// front returns the slot of the earliest entry whose tick has been reached, or 0 if there is none. Such entries are in
// two places: the due list, and the extra heap of those that were inserted after their tick.
func (w *Wheel) front() uint32 {
	slot := w.dueList.first()
	switch {
	case len(w.extra) == 0:
		return slot
	case slot == 0 || w.less(w.extra[0], slot):
		return w.extra[0]
	}
	return slot
}

// step advances the wheel toward tick t, to the next entries whose tick has come. It starts to empty the first bucket
// that begins by t or, without one, brings in the overflow entries that are due by then. It returns false if there are
// no such entries; the cursor is then at t, or ahead of it if the clock stepped back a little.
func (w *Wheel) step(t int64) bool {
	if b, start := w.first(); b >= 0 && start <= t {
		w.cascade(b, start)
		return true
	}
	if len(w.overflow) != 0 {
		if first := tickOf(w.at(w.overflow[0]).due); first <= t {
			w.move(first)
			return true
		}
	}
	if t > w.cursor {
		w.move(t)
	}
	return false
}

// first returns the earliest bucket that has entries, and the first tick that it covers; bucket is −1 if all levels
// are empty. Every entry of a level is due before those of the next, so it takes the lowest set bit of the first level
// that has one. The top level is a ring, so its bitmap is first rotated to the cursor.
func (w *Wheel) first() (bucket int, start int64) {
	for i, m := range w.level0 {
		if m != 0 {
			digit := i<<6 | bits.TrailingZeros64(m)
			return digit, w.cursor&^(1<<level0Bits-1) | int64(digit)
		}
	}
	shift := level0Bits
	for i, m := range w.levels[:2] {
		if m != 0 {
			digit := bits.TrailingZeros64(m)
			above := int64(1)<<(shift+levelBits) - 1
			return 1<<level0Bits + i<<levelBits + digit, w.cursor&^above | int64(digit)<<shift
		}
		shift += levelBits
	}
	if m := w.levels[2]; m != 0 {
		at := w.cursor >> topShift
		ahead := at + int64(bits.TrailingZeros64(bits.RotateLeft64(m, -int(at&(ringSize-1)))))
		return 1<<level0Bits + 2<<levelBits + int(ahead&(ringSize-1)), ahead << topShift
	}
	return -1, 0
}

// cascade starts to empty b, the first occupied bucket, which begins at tick start. The due list and the extra heap
// must be empty. No entry is added to b while the cursor is in it.
func (w *Wheel) cascade(b int, start int64) {
	w.move(start)
	w.dueList.reset()
	w.draining = b + 1
}

// drain places up to most entries of the bucket that is being emptied. After the last one it merges the due list and
// returns true.
func (w *Wheel) drain(most int) bool {
	b := w.draining - 1
	for ; w.heads[b] != 0; most-- {
		if most == 0 {
			return false
		}
		slot := w.heads[b]
		w.unlink(slot, b)
		w.placeOrAppendDue(slot)
	}
	w.draining = 0
	w.dueList.merge(w)
	return true
}

// move sets the cursor to tick t, before which no occupied bucket may begin. If that enters another bucket of the top
// level, the wheel reaches further into the future, so the overflow entries that are now in its range move to buckets.
func (w *Wheel) move(t int64) {
	passed := t>>topShift != w.cursor>>topShift
	w.cursor = t
	for passed && len(w.overflow) != 0 {
		slot := w.overflow[0]
		if tickOf(w.at(slot).due)>>topShift-t>>topShift >= ringSize {
			break
		}
		w.remove(&w.overflow, 0)
		w.place(slot)
	}
}

// replace rebuilds the wheel around a cursor at tick t, after the clock has jumped. It empties all buckets and heaps,
// and files every entry again.
func (w *Wheel) replace(t int64) {
	*w.heads, w.draining = [buckets]uint32{}, 0
	w.level0, w.levels = [4]uint64{}, [3]uint64{}
	w.dueList.reset()
	w.extra, w.overflow = w.extra[:0], w.overflow[:0]
	w.cursor = t
	for slot := uint32(1); slot < w.used; slot++ {
		if w.at(slot).mark != 0 {
			w.placeOrAppendDue(slot)
		}
	}
	w.dueList.merge(w)
}

// placeOrAppendDue files an entry again after the cursor has moved. An entry that is still in the future goes to a
// bucket, as with place. One whose tick has been reached goes to the due list, which is cheaper than the extra heap for
// many entries at once. The caller merges that list.
func (w *Wheel) placeOrAppendDue(slot uint32) {
	if tickOf(w.at(slot).due) > w.cursor {
		w.place(slot)
		return
	}
	w.dueList.add(w, slot)
}
