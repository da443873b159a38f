package delaystate

import "slices"

const (
	runBits  = 13 // 8,192 entries per run; sorting one takes 0.1 to 1 ms
	keptRuns = 8  // runs whose memory is kept when the due list is empty: 1.5 MiB
)

// dueEntry is an entry whose tick has been reached, and that waits for its exact due time.
type dueEntry struct {
	due  int64
	tie  uint64
	slot uint32 // 0 = it fired or was cancelled
}

func (r *dueEntry) before(o *dueEntry) bool { return r.due < o.due || r.due == o.due && r.tie < o.tie }

// sortedRun is a part of a due list, sorted by due time.
type sortedRun struct {
	list []dueEntry // at most 1 << runBits
	head int        // earlier entries have fired or were cancelled
}

// dueList holds the entries of the current tick in order of due time. A bucket may hold a million entries, and sorting
// them at once would delay other work. They are therefore sorted in runs while the bucket is drained, and merged as
// they are taken:
//
//	order: a heap of runs by their first           ┌▶ 3 5 8 9
//	       remaining entry                     ────┼▶ 4 6 7
//	                                               └▶ 5 5 9
//
// An entry stores its run in prev and its position in next, so that it can be cancelled.
type dueList struct {
	parts []sortedRun
	order []uint32 // indexes of the parts with entries left; valid after merge
}

// add appends the entry in slot to the last run (a part of the list that is sorted separately), or to a new run if that
// is full. A run is sorted as soon as it fills, which spreads the sorting over many calls. The entry records its run
// and position, so that it can be cancelled. The list as a whole is in order only after merge.
func (r *dueList) add(w *Wheel, slot uint32) {
	n := len(r.parts)
	if n == 0 || len(r.parts[n-1].list) == 1<<runBits {
		if n < cap(r.parts) {
			r.parts = r.parts[:n+1] // reuses the memory of an earlier run
		} else {
			r.parts = append(r.parts, sortedRun{})
		}
		s := &r.parts[n]
		if s.list, s.head = s.list[:0], 0; n > 0 && s.list == nil { // a large list: allocate once instead of growing
			s.list = make([]dueEntry, 0, 1<<runBits)
		}
		n++
	}
	s := &r.parts[n-1]
	e := w.at(slot)
	e.mark, e.next, e.prev = e.mark&^whereMask|inDueList, uint32(len(s.list)), uint32(n-1)
	s.list = append(s.list, dueEntry{due: e.due, tie: w.tie(e), slot: slot})
	if len(s.list) == 1<<runBits {
		r.sort(w, s)
	}
}

// sort sorts a run and stores the new positions in its entries.
func (r *dueList) sort(w *Wheel, s *sortedRun) {
	slices.SortFunc(s.list, func(a, b dueEntry) int {
		switch {
		case a.before(&b):
			return -1
		case b.before(&a):
			return 1
		}
		return 0
	})
	for i := range s.list {
		w.at(s.list[i].slot).next = uint32(i)
	}
}

// merge prepares the list for reading. It sorts the last run, which add has not sorted unless it is full, and builds
// the heap that orders the runs by their first entries. Call it after the last add and before first.
func (r *dueList) merge(w *Wheel) {
	if n := len(r.parts); n > 0 && len(r.parts[n-1].list) < 1<<runBits {
		r.sort(w, &r.parts[n-1])
	}
	r.order = r.order[:0]
	for i := range r.parts {
		r.order = append(r.order, uint32(i))
	}
	for i := len(r.order)/2 - 1; i >= 0; i-- {
		r.down(i)
	}
}

// first returns the slot of the entry that fires first, or 0 if none is left. Entries that have fired or were cancelled
// are only marked, so it discards them here as they reach the front. A run that is used up leaves the heap, and its
// memory is released unless it is one of the first keptRuns.
func (r *dueList) first() uint32 {
	for len(r.order) > 0 {
		s := &r.parts[r.order[0]]
		if slot := s.list[s.head].slot; slot != 0 {
			return slot
		}
		if s.head++; s.head == len(s.list) {
			if r.order[0] >= keptRuns {
				s.list = nil
			}
			last := len(r.order) - 1
			r.order[0] = r.order[last]
			r.order = r.order[:last]
		}
		r.down(0)
	}
	return 0
}

// down sifts the run at heap position i down.
func (r *dueList) down(i int) {
	head := func(i int) *dueEntry {
		s := &r.parts[r.order[i]]
		return &s.list[s.head]
	}
	for {
		child := 2*i + 1
		if child >= len(r.order) {
			return
		}
		if child+1 < len(r.order) && head(child+1).before(head(child)) {
			child++
		}
		if !head(child).before(head(i)) {
			return
		}
		r.order[i], r.order[child] = r.order[child], r.order[i]
		i = child
	}
}

// cancel removes the entry at position i of part p.
func (r *dueList) cancel(p, i uint32) { r.parts[p].list[i].slot = 0 }

// reset empties the due list. Memory for more than keptRuns runs is released.
func (r *dueList) reset() {
	for i := keptRuns; i < len(r.parts); i++ {
		r.parts[i].list = nil
	}
	r.parts, r.order = r.parts[:0], r.order[:0]
}
