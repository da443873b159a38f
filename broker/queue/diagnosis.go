package queue

import "github.com/millrace-mq/millrace/protocol"

// maxExamined bounds the leases, retry timers or keys that MostFailed and EachBusyKey look at.
const maxExamined = 50_000

// Returned returns the number of messages that can be leased again after a delivery, or after waiting for their keys.
func (q *Queue) Returned() (n uint64) {
	for l := range q.lanes {
		n += q.lanes[l].returned
	}
	return n
}

// OldestFresh returns the offset of the oldest message that consumers have not reached yet, or End if there is none. In
// a queue with a keyScheduler, that includes messages in wait lists that wait only for their turn, and not for a busy
// key. Of those lists it examines at most maxExamined per lane.
func (q *Queue) OldestFresh() uint64 {
	oldest := q.end
	for l := range protocol.Lanes {
		if q.lanes[l].fresh > 0 {
			oldest, _ = q.nextFresh(l, 0, oldest)
		}
	}
	if s := q.scheduler(); s != nil {
		for _, lists := range s.ready {
			for _, l := range lists[:min(len(lists), maxExamined)] {
				oldest = min(oldest, l.first())
			}
		}
	}
	return oldest
}

// MostFailed returns the unsettled message with the most failed attempts, among those that were first delivered before
// a time in ns since 1970. failures is 0 if there is none. It serves diagnosis, so it only samples: up to maxExamined
// leases and retry timers, and the oldest ready message.
func (q *Queue) MostFailed(before int64) (offset uint64, failures uint16) {
	consider := func(at uint64, n uint16) {
		if (n > failures || n == failures && at < offset) && q.history[at].first < before {
			offset, failures = at, n
		}
	}
	left := maxExamined
	for _, h := range q.leases {
		// The attempt that is running has not failed.
		consider(h.base, max(h.attempts, 1)-1)
		left--
		if left == 0 {
			break
		}
	}
	if q.delays != nil {
		for _, h := range (*q.delays)[:min(len(*q.delays), maxExamined)] {
			consider(h.base, h.attempts)
		}
	}
	if at, ok := q.OldestReady(); ok {
		last, _ := q.LastFailure(at)
		consider(at, last.Attempt)
	}
	return offset, failures
}

// EachBusyKey calls f, in no order, for the keys for which messages wait, to show what blocks a queue. head is the
// message that holds the key or gets it next, and failed says that head has failed before. first is the oldest waiting
// message. The result is the number of messages that wait for any key.
func (q *Queue) EachBusyKey(f func(head, first, waiting uint64, failed bool)) (total uint64) {
	tracker := q.tracker
	if tracker == nil || tracker.waiting == 0 {
		return 0
	}
	// left bounds the number of keys that are examined.
	left := maxExamined
	for _, heads := range []map[uint64]uint64{tracker.locks, tracker.offered} {
		for head, hash := range heads {
			left--
			if left < 0 {
				break
			}
			k := tracker.keys[hash]
			// With a scheduler, a wait list may also wait for its turn or a time, which does not make its key busy.
			if k == nil || len(k.waitLists) == 0 || tracker.scheduler != nil && k.waitLists[0].state != listBlocked {
				continue
			}
			// This message was offered the key, but a retry has taken the key again. That retry is the head.
			if _, locked := tracker.locks[head]; !locked && k.locks > 0 {
				continue
			}
			first, waiting := q.end, 0
			for _, l := range k.waitLists {
				first, waiting = min(first, l.first()), waiting+l.count
			}
			_, failed := q.history[head]
			f(head, first, uint64(waiting), failed)
		}
	}
	return q.KeyWaits().AtLimit
}

// BusiestAtRate returns the oldest message of the key for which most messages wait because of Config.KeyInterval, and
// their number, which is 0 if there is no such key. It examines at most maxExamined wait lists.
func (q *Queue) BusiestAtRate() (first, waiting uint64) {
	s := q.scheduler()
	if s == nil {
		return 0, 0
	}
	for _, l := range s.timed[:min(len(s.timed), maxExamined)] {
		count := uint64(l.count)
		outranks := count > waiting || count == waiting && l.first() < first
		if l.state == listAtRate && outranks {
			first, waiting = l.first(), count
		}
	}
	return first, waiting
}

// KeyWaits counts the ready messages that no consumer can get because of their keys, as far as leasing has found them.
type KeyWaits struct {
	AtLimit uint64 // Config.Ordered or Config.KeyInFlight
	Quiet   uint64 // Config.Quiet
	AtRate  uint64 // Config.KeyInterval

	KeysAtRate uint64 // how many keys the messages of AtRate have
}

// KeyWaits returns the counts in constant time.
func (q *Queue) KeyWaits() (w KeyWaits) {
	if s := q.scheduler(); s != nil {
		for _, counts := range s.counts {
			w.AtLimit += uint64(counts[listBlocked])
			w.Quiet += uint64(counts[listDebouncing])
			w.AtRate += uint64(counts[listAtRate])
		}
		w.KeysAtRate = uint64(s.keysAtRate)
	} else if q.tracker != nil {
		w.AtLimit = q.tracker.waiting
	}
	return w
}

// Snoozed returns the number of retrying messages that have used no attempt, which is the case after a snooze of their
// first delivery. It looks at every retry timer.
func (q *Queue) Snoozed() (n uint64) {
	if q.delays == nil {
		return 0
	}
	for _, h := range *q.delays {
		if h.attempts == 0 {
			n += uint64(h.left)
		}
	}
	return n
}
