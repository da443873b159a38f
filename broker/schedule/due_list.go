package schedule

import "slices"

const (
	stretchBits   = 13 // entries of a stretch, 8192: sorting one takes 0.1 ms when all are due at once, 1 ms in mixed order
	keptStretches = 8  // stretches whose memory stays when the due list is empty: 1.5 MiB
)

// ripe is an entry of the due list: sorted, waiting for the time itself.
type ripe struct {
	due  int64
	tie  uint64
	slot uint32 // 0 = it fired or was cancelled
}

func (r *ripe) before(o *ripe) bool { return r.due < o.due || r.due == o.due && r.tie < o.tie }

// stretch is a part of a due list, in the order of time.
type stretch struct {
	list []ripe // at most 1 << stretchBits
	head int    // those in front have fired or were cancelled
}

// dueList is what a bucket held whose tick has come, in the order of time. A bucket may hold a million entries, and
// sorting them at once would keep everybody waiting who works on the same processor. So they are sorted stretch by
// stretch while the bucket is emptied, and merged as they are taken:
//
//	order: a heap of stretches by their first      ┌▶ 3 5 8 9
//	       entry that is left                  ────┼▶ 4 6 7
//	                                               └▶ 5 5 9
//
// An entry knows its stretch (prev) and its position there (next), which is how it is cancelled.
type dueList struct {
	parts []stretch
	order []uint32 // numbers of those that are not used up; complete behind merge
}

// add appends an entry, which merge puts into its place.
func (r *dueList) add(w *Wheel, slot uint32) {
	n := len(r.parts)
	if n == 0 || len(r.parts[n-1].list) == 1<<stretchBits {
		if n < cap(r.parts) {
			r.parts = r.parts[:n+1] // with the memory of one before
		} else {
			r.parts = append(r.parts, stretch{})
		}
		s := &r.parts[n]
		if s.list, s.head = s.list[:0], 0; n > 0 && s.list == nil { // there are many: growing would leave as much garbage
			s.list = make([]ripe, 0, 1<<stretchBits)
		}
		n++
	}
	s := &r.parts[n-1]
	e := w.at(slot)
	e.mark, e.next, e.prev = e.mark&^whereMask|inRun, uint32(len(s.list)), uint32(n-1)
	s.list = append(s.list, ripe{due: e.due, tie: w.tie(e), slot: slot})
	if len(s.list) == 1<<stretchBits {
		r.sort(w, s)
	}
}

// sort puts a stretch into its order and tells the entries their positions.
func (r *dueList) sort(w *Wheel, s *stretch) {
	slices.SortFunc(s.list, func(a, b ripe) int {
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

// merge is called behind the last add: from then on first tells what fires first.
func (r *dueList) merge(w *Wheel) {
	if n := len(r.parts); n > 0 && len(r.parts[n-1].list) < 1<<stretchBits {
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

// first returns the slot of the entry that fires first; 0 when none is left.
func (r *dueList) first() uint32 {
	for len(r.order) > 0 {
		s := &r.parts[r.order[0]]
		if slot := s.list[s.head].slot; slot != 0 {
			return slot
		}
		if s.head++; s.head == len(s.list) {
			if r.order[0] >= keptStretches {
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

// down moves the stretch at position i away from the top until its first entry fires before those below.
func (r *dueList) down(i int) {
	head := func(i int) *ripe {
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

// cancel takes out an entry that is in part p at position i.
func (r *dueList) cancel(p, i uint32) { r.parts[p].list[i].slot = 0 }

// reset empties the due list. Memory for more than keptStretches stretches is released.
func (r *dueList) reset() {
	for i := keptStretches; i < len(r.parts); i++ {
		r.parts[i].list = nil
	}
	r.parts, r.order = r.parts[:0], r.order[:0]
}
