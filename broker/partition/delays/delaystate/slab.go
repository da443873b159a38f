package delaystate

// A wheel keeps its entries in a slab: chunks of memory in which a slot is the number of one entry. The cursor is the
// tick (10 ms) up to which the wheel has advanced. wheel.go describes the levels of buckets.

// take returns a slot for a new entry: one from the free list, or else the next unused one, for which the slab may grow
// by a chunk. The buckets are allocated on first use, so that an empty wheel is small.
func (w *Wheel) take() uint32 {
	if w.heads == nil {
		w.heads = new([buckets]uint32)
	}
	if slot := w.free; slot != 0 {
		w.free = w.at(slot).next
		return slot
	}
	w.used = max(w.used, 1) // slot 0 is reserved
	if w.used == maxSlots {
		panic("schedule: more entries than a wheel holds")
	}
	if int(w.used>>chunkBits) == len(w.chunks) {
		w.chunks = append(w.chunks, new([1 << chunkBits]entry))
	}
	w.used++
	return w.used - 1
}

// cancel removes an entry from wherever it is filed, which its mark records, and frees its slot. It serves both
// cancelled and fired entries. When the wheel becomes empty, its memory may be released.
func (w *Wheel) cancel(slot uint32) {
	e := w.at(slot)
	switch where := int(e.mark & whereMask); where {
	case inDueList:
		w.dueList.cancel(e.prev, e.next)
	case inExtra:
		w.remove(&w.extra, int(e.next))
	case inOverflow:
		w.remove(&w.overflow, int(e.next))
	default:
		w.unlink(slot, where)
	}
	*e = entry{next: w.free}
	w.free = slot
	if w.count--; w.count == 0 {
		w.reset()
	}
}

// reset releases the memory of an empty wheel. Old handles cannot match new entries, because the insertion counter
// continues.
func (w *Wheel) reset() {
	w.dueList.reset()
	w.draining = 0
	if w.used <= releaseCap {
		return
	}
	w.chunks, w.free, w.used = nil, 0, 0
	w.extra, w.overflow = nil, nil
}

// place files an entry by its due time. If its tick has been reached, it goes to the extra heap. Otherwise it goes to a
// bucket of the level that holds the highest digit in which its tick differs from the cursor, so that later entries are
// in coarser buckets. An entry beyond the last level goes to the overflow heap.
func (w *Wheel) place(slot uint32) {
	t := tickOf(w.at(slot).due)
	differ := uint64(t ^ w.cursor)
	switch {
	case t <= w.cursor:
		w.push(&w.extra, slot, inExtra)
	case differ < 1<<level0Bits:
		w.link(slot, int(t&(1<<level0Bits-1)))
	case differ < 1<<(level0Bits+levelBits):
		w.link(slot, 1<<level0Bits+int(t>>level0Bits&(1<<levelBits-1)))
	case differ < 1<<topShift:
		w.link(slot, 1<<level0Bits+1<<levelBits+int(t>>(level0Bits+levelBits)&(1<<levelBits-1)))
	case t>>topShift-w.cursor>>topShift < ringSize:
		w.link(slot, 1<<level0Bits+2<<levelBits+int(t>>topShift&(ringSize-1)))
	default:
		w.push(&w.overflow, slot, inOverflow)
	}
}

// link puts an entry at the front of list b.
func (w *Wheel) link(slot uint32, b int) {
	e := w.at(slot)
	e.mark = e.mark&^whereMask | uint64(b)
	e.prev, e.next = 0, w.heads[b]
	if e.next != 0 {
		w.at(e.next).prev = slot
	} else {
		w.setOccupied(b, true)
	}
	w.heads[b] = slot
}

// unlink removes an entry from list b.
func (w *Wheel) unlink(slot uint32, b int) {
	e := w.at(slot)
	if e.next != 0 {
		w.at(e.next).prev = e.prev
	}
	if e.prev != 0 {
		w.at(e.prev).next = e.next
		return
	}
	w.heads[b] = e.next
	if e.next == 0 {
		w.setOccupied(b, false)
	}
}

// setOccupied records whether bucket b has entries, in the bitmap of its level. The bitmaps let first find the next
// occupied bucket without visiting the empty ones.
func (w *Wheel) setOccupied(b int, occupied bool) {
	m := &w.level0[b>>6&3]
	if b >= 1<<level0Bits {
		m = &w.levels[b>>levelBits-1<<(level0Bits-levelBits)]
	}
	bit := uint64(1) << (b & 63)
	if occupied {
		*m |= bit
	} else {
		*m &^= bit
	}
}

// tie returns the sort key for entries with equal due times.
func (w *Wheel) tie(e *entry) uint64 {
	if w.byValue {
		return e.value
	}
	return e.mark >> whereBits
}

// less reports whether the entry of slot a fires before that of slot b.
func (w *Wheel) less(a, b uint32) bool {
	x, y := w.at(a), w.at(b)
	return x.due < y.due || x.due == y.due && w.tie(x) < w.tie(y)
}

// push adds an entry to a binary heap of slots; each entry knows its position.
//
//	position i; children 2i+1, 2i+2; the first to fire at 0
func (w *Wheel) push(heap *[]uint32, slot uint32, where uint64) {
	e := w.at(slot)
	e.mark = e.mark&^whereMask | where
	*heap = append(*heap, slot)
	w.up(*heap, len(*heap)-1)
}

// remove deletes the entry at position i of a heap.
func (w *Wheel) remove(heap *[]uint32, i int) {
	h := *heap
	last := len(h) - 1
	moved := h[last]
	*heap = h[:last]
	if i == last {
		return
	}
	h[i] = moved
	w.up(h[:last], i)
	w.down(h[:last], int(w.at(moved).next))
}

// up sifts the entry at heap position i up.
func (w *Wheel) up(h []uint32, i int) {
	slot := h[i]
	for i > 0 {
		parent := (i - 1) / 2
		if !w.less(slot, h[parent]) {
			break
		}
		h[i] = h[parent]
		w.at(h[i]).next = uint32(i)
		i = parent
	}
	h[i] = slot
	w.at(slot).next = uint32(i)
}

// down sifts the entry at heap position i down.
func (w *Wheel) down(h []uint32, i int) {
	slot := h[i]
	for {
		child := 2*i + 1
		if child >= len(h) {
			break
		}
		if child+1 < len(h) && w.less(h[child+1], h[child]) {
			child++
		}
		if !w.less(h[child], slot) {
			break
		}
		h[i] = h[child]
		w.at(h[i]).next = uint32(i)
		i = child
	}
	h[i] = slot
	w.at(slot).next = uint32(i)
}
