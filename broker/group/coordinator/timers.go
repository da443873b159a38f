package coordinator

import (
	"container/heap"
	"math"
	"sync"
)

// never is the deadline of a coordinator that waits for nothing.
const never = math.MaxInt64

// timers orders the coordinators by their deadlines, so that the clock visits only those that are due.
//
// Ownership: safe for concurrent use. Its lock is taken last.
type timers struct {
	mu    sync.Mutex
	queue timerQueue
}

// timer is the position of a coordinator in timers, whose lock guards it.
type timer struct {
	queued bool
	index  int // in the queue
}

// set gives a coordinator its deadline, and reports whether no other is due before the new one.
func (t *timers) set(g *coordinator, due int64) (earliest bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	earliest = due < t.queue.first()
	switch {
	case g.timer.queued && due == never:
		heap.Remove(&t.queue, g.timer.index)
	case g.timer.queued:
		t.queue[g.timer.index].due = due
		heap.Fix(&t.queue, g.timer.index)
	case due != never:
		heap.Push(&t.queue, timerEntry{due: due, group: g})
	}
	return earliest
}

// next returns the earliest deadline, or never.
func (t *timers) next() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.queue.first()
}

// takeDue removes and returns the coordinators whose deadlines have come.
func (t *timers) takeDue(now int64) (due []*coordinator) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.queue.first() <= now {
		due = append(due, heap.Pop(&t.queue).(*coordinator))
	}
	return due
}

// timerEntry holds the deadline itself, so that a comparison reads no coordinator from memory.
type timerEntry struct {
	due   int64 // steady time
	group *coordinator
}

// timerQueue implements heap.Interface.
type timerQueue []timerEntry

func (q timerQueue) first() int64 {
	if len(q) == 0 {
		return never
	}
	return q[0].due
}

func (q timerQueue) Len() int           { return len(q) }
func (q timerQueue) Less(i, j int) bool { return q[i].due < q[j].due }

func (q timerQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].group.timer.index, q[j].group.timer.index = i, j
}

func (q *timerQueue) Push(v any) {
	entry := v.(timerEntry)
	entry.group.timer = timer{queued: true, index: len(*q)}
	*q = append(*q, entry)
}

func (q *timerQueue) Pop() any {
	last := len(*q) - 1
	g := (*q)[last].group
	(*q)[last] = timerEntry{}
	*q = (*q)[:last]
	g.timer.queued = false
	return g
}
