package queue

import (
	"container/heap"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// turns decides which key is served next in a queue with Fair, Latest or KeyInFlight. Such a queue sets ready messages
// aside first, and leases only from the wait lists. Like them, turns is volatile.
type turns struct {
	keyRules
	ready    [protocol.Lanes]listHeap // by turn if fair, otherwise by first offset
	resting  listHeap                 // by the end of the quiet period
	counts   [protocol.Lanes][standings]int
	clock    int64    // the last turn that was assigned
	outdated []uint64 // keys that may have messages to supersede; at most one for each step of a call
	crowded  uint64   // the hash of the last key that has reached maxTypes

	unchecked map[uint64]uint64 // hashes by offset: the redriven messages that wait for CheckedRedrive

	// Quiet periods are measured in ns since 1970 minus shift, so that a clock step changes no key.
	shift int64
	now   int64 // of the last Lease or Tick

	unfinished [protocol.Lanes]*firstRound // nil unless the lane's last reading of keys was interrupted
	race       race

	batch, movable []uint64 // scratch space of grantBatch
}

// standing is what a wait list waits for.
type standing uint8

const (
	unplaced standing = iota // it is new or empty
	inLine                   // in turns.ready; it counts only the messages that its key has room for
	inQuiet                  // in turns.resting
	atLimit                  // in no heap
	standings
)

// turns returns nil if the queue has none.
func (q *Queue) turns() *turns {
	if q.ordered == nil {
		return nil
	}
	return q.ordered.turns
}

// FairKeys returns how many keys of each lane wait for their turn, as far as leasing has found them, and whether the
// queue applies Config.Fair.
func (q *Queue) FairKeys() (keys [protocol.Lanes]int, fair bool) {
	if t := q.turns(); t == nil || !t.fair {
		return keys, false
	}
	for l, lists := range q.turns().ready {
		keys[l] = len(lists)
	}
	return keys, true
}

// room returns how many more messages of k may be leased.
func (t *turns) room(k *keyState) int {
	switch {
	case k.unchecked > 0:
		return 0
	case t.limit == 0:
		return math.MaxInt
	}
	return t.limit - k.locks
}

// sendToBack makes l the last in its lane, from the next call of place.
func (t *turns) sendToBack(l *waitList) {
	t.clock++
	l.turn = t.clock
}

// place updates the standing of a key's wait lists.
func (t *turns) place(k *keyState) {
	room, due := t.room(k), t.quietUntil(k)
	for _, l := range k.waitLists {
		if l.standing == unplaced {
			t.giveFirstTurn(l)
		}
		n := l.count
		if l.hash == noKey {
			room = n
		}
		switch {
		case n == 0:
			t.move(l, unplaced, 0, 0)
		case room <= 0:
			t.move(l, atLimit, 0, n)
		case due > t.now && l.hash != noKey:
			t.move(l, inQuiet, due, n)
		case t.fair:
			t.move(l, inLine, l.turn, min(n, room))
		default:
			t.move(l, inLine, int64(l.first()), min(n, room))
		}
	}
}

func (t *turns) move(l *waitList, to standing, rank int64, count int) {
	t.counts[l.lane][l.standing] -= l.counted
	t.counts[l.lane][to] += count
	l.counted = count
	if l.standing == to && l.rank == rank {
		return
	}
	if h := t.heapOf(l); h != nil && l.standing == to {
		l.rank = rank
		heap.Fix(h, int(l.position))
		return
	} else if h != nil {
		heap.Remove(h, int(l.position))
	}
	l.standing, l.rank = to, rank
	if h := t.heapOf(l); h != nil {
		heap.Push(h, l)
	}
}

func (t *turns) heapOf(l *waitList) *listHeap {
	switch l.standing {
	case inLine:
		return &t.ready[l.lane]
	case inQuiet:
		return &t.resting
	}
	return nil
}

// listHeap has the lowest rank first.
type listHeap []*waitList

// Len implements heap.Interface.
func (h listHeap) Len() int { return len(h) }

// Less implements heap.Interface.
func (h listHeap) Less(i, j int) bool { return h[i].rank < h[j].rank }

// Swap implements heap.Interface.
func (h listHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].position, h[j].position = int32(i), int32(j)
}

// Push implements heap.Interface.
func (h *listHeap) Push(x any) {
	l := x.(*waitList)
	l.position = int32(len(*h))
	*h = append(*h, l)
}

// Pop implements heap.Interface.
func (h *listHeap) Pop() any { return popLast((*[]*waitList)(h)) }
