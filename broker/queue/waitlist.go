package queue

import (
	"container/heap"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/protocol"
)

// waitList holds the messages of one key and lane that wait for the key.
type waitList struct {
	hash  uint64
	runs  runHeap
	count int // messages
	lane  protocol.Lane

	// The list's place in the keyScheduler.
	state    listState
	position int32 // in its heap
	counted  int   // its part of keyScheduler.counts
	turn     int64 // from keyScheduler.clock; 0 = none yet
	rank     int64 // the order of its heap
}

// first returns the lowest offset of a list that is not empty.
func (l *waitList) first() uint64 { return l.runs[0].base }

// run is a range of offsets within one chunk that wait in one list, so a flood of one key takes almost no memory. The
// list finds its runs through a heap, and chunkRuns finds the list of an offset.
type run struct {
	base     uint64
	list     *waitList
	position int32 // in the list's heap
	size     uint16
}

func (r *run) end() uint64 { return r.base + uint64(r.size) }

// chunkRuns are the runs of one chunk.
type chunkRuns struct {
	runs     []*run // by offset; not empty
	mostRuns int    // the highest length of runs since it was allocated
}

// search returns the index of the first run that ends after offset.
func (c *chunkRuns) search(offset uint64) int {
	return sort.Search(len(c.runs), func(i int) bool { return c.runs[i].end() > offset })
}

// firstRun returns the first run that overlaps [base, end), a range within one chunk, or nil.
func (o *ordered) firstRun(base, end uint64) *run {
	c := o.chunks[base>>chunkShift]
	if c == nil {
		return nil
	}
	if i := c.search(base); i < len(c.runs) && c.runs[i].base < end {
		return c.runs[i]
	}
	return nil
}

// addWaiting adds [base, end), a range within one chunk, to l.
func (q *Queue) addWaiting(l *waitList, base, end uint64) {
	size := uint16(end - base)
	l.count += int(size)
	q.ordered.waiting += uint64(size)
	c := q.ordered.chunks[base>>chunkShift]
	if c == nil {
		c = new(chunkRuns)
		q.ordered.chunks[base>>chunkShift] = c
	}
	i := c.search(base)
	switch {
	case i > 0 && c.runs[i-1].list == l && c.runs[i-1].end() == base:
		c.runs[i-1].size += size
	case i < len(c.runs) && c.runs[i].list == l && c.runs[i].base == end:
		c.runs[i].base = base
		c.runs[i].size += size
	default:
		q.insertRun(c, i, run{base: base, size: size, list: l})
	}
}

// removeWaiting removes [base, end), which lies in one run, from its list. Runs do not overlap, so shortening one
// keeps the order of the heap.
func (q *Queue) removeWaiting(base, end uint64) {
	c := q.ordered.chunks[base>>chunkShift]
	i := c.search(base)
	r := c.runs[i]
	r.list.count -= int(end - base)
	q.ordered.waiting -= end - base
	before, after := uint16(base-r.base), uint16(r.end()-end)
	switch {
	case before == 0 && after == 0:
		q.deleteRun(c, i)
	case before == 0:
		r.base, r.size = end, after
	case after == 0:
		r.size = before
	default:
		r.size = before
		q.insertRun(c, i+1, run{base: end, size: after, list: r.list})
	}
}

func (q *Queue) insertRun(c *chunkRuns, i int, value run) {
	r := takeSpare(&q.spares().runs)
	*r = value
	heap.Push(&r.list.runs, r)
	c.runs = slices.Insert(c.runs, i, r)
	c.mostRuns = max(c.mostRuns, len(c.runs))
	q.ordered.runs++
}

func (q *Queue) deleteRun(c *chunkRuns, i int) {
	r := c.runs[i]
	heap.Remove(&r.list.runs, int(r.position))
	if i > len(c.runs)/2 { // shift the shorter side, which takes constant time at either end
		c.runs = slices.Delete(c.runs, i, i+1)
	} else {
		copy(c.runs[1:], c.runs[:i])
		c.runs[0], c.runs = nil, c.runs[1:]
	}
	if len(c.runs) == 0 {
		delete(q.ordered.chunks, r.base>>chunkShift)
	} else if len(c.runs) <= c.mostRuns/4 { // cap does not show the slots that were freed at the front
		c.runs, c.mostRuns = append([]*run(nil), c.runs...), len(c.runs)
	}
	*r = run{}
	keepSpare(&q.spares().runs, r)
	q.ordered.runs--
}

// runHeap has the lowest offset first.
type runHeap []*run

// Len implements heap.Interface.
func (h runHeap) Len() int { return len(h) }

// Less implements heap.Interface.
func (h runHeap) Less(i, j int) bool { return h[i].base < h[j].base }

// Swap implements heap.Interface.
func (h runHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].position, h[j].position = int32(i), int32(j)
}

// Push implements heap.Interface.
func (h *runHeap) Push(x any) {
	r := x.(*run)
	r.position = int32(len(*h))
	*h = append(*h, r)
}

// Pop implements heap.Interface.
func (h *runHeap) Pop() any { return popLast((*[]*run)(h)) }

// popLast removes the last element of a heap, and releases the memory of one that has become much shorter.
func popLast[T any](h *[]*T) *T {
	last := len(*h) - 1
	x := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	if cap(*h) > maxSpare && last < cap(*h)/4 {
		*h = append([]*T(nil), *h...)
	}
	return x
}
