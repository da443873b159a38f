package table

import "container/heap"

// This file expires rows. Readers compare the time themselves, so no timer is needed, and the writer frees the expired
// rows when it next applies a record. Times are in ns since 1970.

// expiry is when a row loses its value.
type expiry[T any] struct {
	at  uint64
	row *entry[T] // see Rows.growPage
}

// expiries is a heap with one item for each row that will expire, the earliest first.
type expiries[T any] []expiry[T]

func (h expiries[T]) Len() int           { return len(h) }
func (h expiries[T]) Less(i, j int) bool { return h[i].at < h[j].at }

func (h expiries[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].row.expiry, h[j].row.expiry = uint32(i+1), uint32(j+1)
}

// Push is not used, because it would allocate for each item; see set.
func (h *expiries[T]) Push(e any) { *h = append(*h, e.(expiry[T])) }

// Pop removes the last item. Nobody needs its result.
func (h *expiries[T]) Pop() any {
	last := len(*h) - 1
	(*h)[last].row.expiry = 0
	*h = (*h)[:last]
	return nil
}

// set makes a row expire at a time, or never if that is 0.
func (h *expiries[T]) set(r *entry[T], at uint64) {
	switch {
	case at == 0 && r.expiry == 0:
		return
	case at == 0:
		heap.Remove(h, int(r.expiry-1))
		return
	case r.expiry == 0:
		*h = append(*h, expiry[T]{row: r})
		r.expiry = uint32(len(*h))
	}
	(*h)[r.expiry-1].at = at
	heap.Fix(h, int(r.expiry-1))
}

// of returns when a row expires, or 0.
func (h expiries[T]) of(r *entry[T]) uint64 {
	if r.expiry == 0 {
		return 0
	}
	return h[r.expiry-1].at
}

// countPresent counts the rows with a value that have expired by now, from the heap's node i down.
func (h expiries[T]) countPresent(i int, now uint64) int {
	if i >= len(h) || h[i].at > now {
		return 0
	}
	n := h.countPresent(2*i+1, now) + h.countPresent(2*i+2, now)
	if h[i].row.present {
		n++
	}
	return n
}

// expired reports whether a row's time has passed. It reads the clock only for a row that has one.
func (r *Rows[T]) expired(row *entry[T]) bool {
	return row.expiry != 0 && r.expiries.of(row) <= r.now()
}

// dropExpired deletes the keys whose time has passed.
func (r *Rows[T]) dropExpired() {
	if len(r.expiries) == 0 {
		return
	}
	for now := r.now(); len(r.expiries) > 0 && r.expiries[0].at <= now; {
		r.change(r.expiries[0].row, Change[T]{})
	}
}
