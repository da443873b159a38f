package queue

import (
	"container/heap"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// keyScheduler decides which key is served next in a queue with Fair, Latest, KeyInFlight or KeyInterval. Such a
// queue first moves ready messages to the wait lists, and leases only from those. Like them, the scheduler is volatile.
type keyScheduler struct {
	keyRules
	ready      [protocol.Lanes]listHeap // by turn if fair, otherwise by first offset
	timed      listHeap                 // by the end of the quiet period, or of the wait for the key's rate
	counts     [protocol.Lanes][listStates]int
	clock      int64    // the last turn that was assigned
	outdated   []uint64 // keys that may have messages to supersede; at most one for each step of a call
	limitedKey uint64   // the hash of the last key that has reached maxTypes

	rates      *keyRates // the tracker's; may be nil
	keysAtRate int       // keys with a list in the state listAtRate

	unchecked map[uint64]uint64 // hashes by offset: the redriven messages that wait for CheckedRedrive

	replacedBy map[uint64]uint64 // by offset: the newer messages that replace those which have been leased
	toDiscard  []uint64          // offsets in replacedBy that may be waiting for another attempt

	// The waits in timed are measured in ns since 1970 minus shift, so that a clock step changes no key.
	shift int64
	now   int64 // of the last Lease or Tick

	unfinished [protocol.Lanes]*firstRound // nil unless the lane's last reading of keys was interrupted
	progress   readProgress
	readFailed bool // in the last call that read keys

	batch, movable []uint64 // scratch space of grantBatch
}

// listState is what a wait list waits for.
type listState uint8

const (
	listIdle       listState = iota // it is new or empty
	listReady                       // in keyScheduler.ready; it counts only the messages that its key has room for
	listDebouncing                  // in keyScheduler.timed
	listAtRate                      // in keyScheduler.timed
	listBlocked                     // in no heap
	listStates
)

// scheduler returns the queue's keyScheduler, or nil.
func (q *Queue) scheduler() *keyScheduler {
	if q.tracker == nil {
		return nil
	}
	return q.tracker.scheduler
}

// FairKeys returns how many keys of each lane wait for their turn, as far as leasing has found them, and whether the
// queue applies Config.Fair.
func (q *Queue) FairKeys() (keys [protocol.Lanes]int, fair bool) {
	if s := q.scheduler(); s == nil || !s.fair {
		return keys, false
	}
	for l, lists := range q.scheduler().ready {
		keys[l] = len(lists)
	}
	return keys, true
}

// room returns how many more messages of k may be leased under the limit per key. There is no room while a redriven
// message of the key waits for CheckedRedrive.
func (s *keyScheduler) room(k *keyState) int {
	switch {
	case k.unchecked > 0:
		return 0
	case s.limit == 0:
		return math.MaxInt
	}
	return s.limit - k.locks
}

// sendToBack gives the wait list l the last turn, so that a fair queue serves the other keys of the lane first. The
// list moves in its heap at the next call of reschedule.
func (s *keyScheduler) sendToBack(l *waitList) {
	s.clock++
	l.turn = s.clock
}

// reschedule is called after a change to a key. It files each of the key's wait lists under what it now waits for: room
// under the key's limit, the end of the quiet period, the key's rate, or only its turn.
func (s *keyScheduler) reschedule(k *keyState) {
	room, due, atRate := min(s.room(k), s.rates.burst()), s.quietUntil(k), false
	for _, l := range k.waitLists {
		if l.state == listIdle {
			s.giveFirstTurn(l)
		}
		n, allowedAt := l.count, shiftTime(s.rates.allowedAt(l.hash), -s.shift)
		// Messages without a key have no limit and no quiet period.
		if l.hash == noKey {
			room = n
		}
		switch {
		case n == 0:
			s.move(l, listIdle, 0, 0)
		case room <= 0:
			s.move(l, listBlocked, 0, n)
		case allowedAt > max(due, s.now):
			s.move(l, listAtRate, allowedAt, n)
			atRate = true
		case due > s.now && l.hash != noKey:
			s.move(l, listDebouncing, due, n)
		case s.fair:
			// A fair queue orders the ready lists by their turns, and any other by their oldest offsets.
			s.move(l, listReady, l.turn, min(n, room))
		default:
			s.move(l, listReady, int64(l.first()), min(n, room))
		}
	}
	s.countAtRate(k, atRate)
}

// countAtRate keeps keysAtRate current.
func (s *keyScheduler) countAtRate(k *keyState, atRate bool) {
	switch {
	case atRate && !k.atRate:
		s.keysAtRate++
	case !atRate && k.atRate:
		s.keysAtRate--
	}
	k.atRate = atRate
}

// move gives l a new state and rank, and updates the heaps. count is the number of its messages that count for that
// state.
func (s *keyScheduler) move(l *waitList, to listState, rank int64, count int) {
	s.counts[l.lane][l.state] -= l.counted
	s.counts[l.lane][to] += count
	l.counted = count
	if l.state == to && l.rank == rank {
		return
	}
	if h := s.heapOf(l); h != nil && l.state == to {
		l.rank = rank
		heap.Fix(h, int(l.position))
		return
	} else if h != nil {
		heap.Remove(h, int(l.position))
	}
	l.state, l.rank = to, rank
	if h := s.heapOf(l); h != nil {
		heap.Push(h, l)
	}
}

// heapOf returns the heap in which the wait list l is kept in its present state: that of the lists whose turn may come,
// or that of the lists that wait for a time. A blocked or empty list is in none.
func (s *keyScheduler) heapOf(l *waitList) *listHeap {
	switch l.state {
	case listReady:
		return &s.ready[l.lane]
	case listDebouncing, listAtRate:
		return &s.timed
	}
	return nil
}

// next returns when the earliest quiet period or wait for a key's rate ends, or math.MaxInt64 if there is none. s may
// be nil.
func (s *keyScheduler) next() int64 {
	if s == nil || len(s.timed) == 0 {
		return math.MaxInt64
	}
	return shiftTime(s.timed[0].rank, s.shift)
}

// endKeyWaits makes the keys leasable whose quiet period is over, and whose rate allows a delivery. It handles up to
// most wait lists, to bound the work of one call, and reports whether more are due.
func (q *Queue) endKeyWaits(now int64, most int) (more bool) {
	s := q.scheduler()
	if s == nil {
		return false
	}
	s.now = shiftTime(now, -s.shift)
	for ; len(s.timed) > 0 && s.timed[0].rank <= s.now; most-- {
		if most <= 0 {
			return true
		}
		hash := s.timed[0].hash
		q.tracker.search.noteKeyChanged(hash)
		s.reschedule(q.tracker.keys[hash])
	}
	return false
}

// shiftKeyWaits moves all quiet periods and rates of keys by the given ns after a clock step.
func (q *Queue) shiftKeyWaits(by int64) {
	if s := q.scheduler(); s != nil {
		s.shift = shiftTime(s.shift, by)
	}
	if r := q.rates(); r != nil {
		r.shift = shiftTime(r.shift, by)
	}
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
