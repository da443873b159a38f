package queue

import "github.com/millrace-mq/millrace/protocol"

// firstRound lets a lane of a fair queue deliver while the keys of its backlog are still being read. Each key that has
// been found gets one message. The keys that are found later get turns that were reserved for them, so none gets a second
// message before each has had one.
type firstRound struct {
	next, end int64               // the last reserved turn that was assigned, and the last of all
	served    map[uint64]struct{} // keys that have had their turn and then had no more messages
}

// interrupt records that the lane has that many messages left to read.
func (s *keyScheduler) interrupt(lane protocol.Lane, unread uint64) {
	if s.unfinished[lane] == nil {
		s.unfinished[lane] = &firstRound{next: s.clock, end: s.clock + int64(unread), served: make(map[uint64]struct{})}
		s.clock += int64(unread)
	}
}

// giveFirstTurn places a new list in the order of its lane.
func (s *keyScheduler) giveFirstTurn(l *waitList) {
	if round := s.unfinished[l.lane]; round != nil && round.next < round.end {
		if _, served := round.served[l.hash]; !served {
			round.next++
			l.turn = round.next
			return
		}
	}
	s.sendToBack(l)
}

// noteServed is called when a message has left l for a consumer.
func (s *keyScheduler) noteServed(l *waitList) {
	if round := s.unfinished[l.lane]; round != nil && s.fair && l.count == 0 {
		round.served[l.hash] = struct{}{}
	}
}

// mayServe reports whether the lane has a list whose turn it is, whatever its unread messages are.
func (q *Queue) mayServe(lane protocol.Lane) bool {
	s := q.scheduler()
	round := s.unfinished[lane]
	switch {
	case len(s.ready[lane]) == 0:
		return false
	case round == nil:
		return true
	case q.mustReadRetries(lane):
		return false
	}
	return !s.fair || s.ready[lane][0].turn <= round.end && len(round.served) < MaxAside
}

// raceCalls is the number of calls over which the progress of reading is measured.
const raceCalls = 100

// race detects that messages arrive faster than their keys are read. Workers would then never get any.
type race struct {
	calls  int    // that have used all their steps, since the last measurement
	unread uint64 // at the last measurement; 0 = there was none
	lost   bool   // reading stops until one call has leased
}

// observe is called after a call that has used all its steps.
func (r *race) observe(unread uint64) {
	r.calls++
	if r.calls == raceCalls {
		*r = race{unread: unread, lost: r.unread != 0 && unread >= r.unread}
	}
}

// finish is called when reading has ended, and reports whether that was because the race was lost.
func (r *race) finish() (lost bool) {
	if r.lost {
		*r = race{unread: r.unread}
		return true
	}
	*r = race{}
	return false
}
