package queue

import "container/heap"

// offsetRange is the offsets [base, end).
type offsetRange struct{ base, end uint64 }

// rangeHeap has the lowest offset first. Its ranges may overlap.
type rangeHeap []offsetRange

// add makes h cover r. Unless h may grow, it widens one of its ranges, which then also covers the offsets in between.
func (h *rangeHeap) add(r offsetRange, mayGrow bool) {
	last := len(*h) - 1
	if last < 0 || mayGrow && (*h)[last].end != r.base {
		*h = append(*h, r)
	} else {
		widened := &(*h)[last]
		widened.base = min(widened.base, r.base)
		widened.end = max(widened.end, r.end)
	}
	heap.Fix(h, len(*h)-1)
}

// advance removes the offsets below offset from the first range.
func (h *rangeHeap) advance(offset uint64) {
	if first := &(*h)[0]; offset < first.end {
		first.base = offset
		heap.Fix(h, 0)
	} else {
		heap.Pop(h)
	}
}

// Len implements heap.Interface.
func (h rangeHeap) Len() int { return len(h) }

// Less implements heap.Interface.
func (h rangeHeap) Less(i, j int) bool { return h[i].base < h[j].base }

// Swap implements heap.Interface.
func (h rangeHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *rangeHeap) Push(x any) { *h = append(*h, x.(offsetRange)) }

// Pop implements heap.Interface. It returns nil, which saves an allocation.
func (h *rangeHeap) Pop() any {
	*h = (*h)[:len(*h)-1]
	return nil
}
