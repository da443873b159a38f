package forward

import (
	"maps"

	"github.com/millrace-mq/millrace/protocol"
)

// maxResting bounds the subscription table. Beyond it, queue subscriptions that were left are forgotten. The leaders
// bound the others.
const maxResting = 2 * protocol.MaxSubscriptions

// subscription is where the frames that name a subscription number go.
type subscription struct {
	handle      *Handle
	opcode      protocol.Opcode // of the request that started it
	correlation uint64
	resting     bool // a queue subscription that was left; its leases can still be settled
}

// queue reports whether the subscription takes jobs from a queue, as opposed to reading the log alone or in a group.
func (s subscription) queue() bool {
	return s.opcode != protocol.OpSubscribe && s.opcode != protocol.OpGroupSubscribe
}

// Subscribe forwards a request that starts the subscription id on the partition h, and remembers where later frames
// with that id must go. If the table has grown large, it first forgets the queue subscriptions that the client has
// left, which are kept only so that their jobs can still be settled.
func (s *Session) Subscribe(h *Handle, id uint32, frame []byte) {
	head := protocol.HeaderOf(frame)
	s.mu.Lock()
	if len(s.subs) >= maxResting {
		maps.DeleteFunc(s.subs, func(_ uint32, sub subscription) bool { return sub.resting })
	}
	s.subs[id] = subscription{handle: h, opcode: head.Opcode(), correlation: head.Correlation()}
	s.mu.Unlock()
	h.link.forward(frame)
}

// Vacate prepares a subscription number for a new subscription, and returns false if a forwarded subscription still
// uses it. A queue subscription that the client has left does not count, and is forgotten.
func (s *Session) Vacate(id uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sub, ok := s.subs[id]; ok && !sub.resting {
		return false
	}
	delete(s.subs, id)
	return true
}

// Credit forwards CREDIT. Like Settle and Unsubscribe, it returns false if the subscription is not forwarded.
func (s *Session) Credit(id uint32, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub, ok := s.subs[id]
	if ok {
		sub.handle.link.forward(frame)
	}
	return ok
}

// Settle forwards a SETTLE to the leader of the subscription id, and counts it as unanswered for Settling. It returns
// false if that subscription is not forwarded.
func (s *Session) Settle(id uint32, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub, ok := s.subs[id]
	if ok {
		sub.handle.link.settles++
		sub.handle.link.forward(frame)
	}
	return ok
}

// Unsubscribe forwards an UNSUBSCRIBE, and returns false if the subscription id is not forwarded. A queue subscription
// stays in the table as resting, because the client can still settle the jobs that it has leased.
func (s *Session) Unsubscribe(id uint32, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub, ok := s.subs[id]
	if !ok {
		return false
	}
	sub.handle.link.forward(frame)
	if sub.resting = sub.queue(); sub.resting {
		s.subs[id] = sub
	} else {
		delete(s.subs, id)
	}
	return true
}

// Deposed reports whether a forwarded subscription has ended because its partition's leader changed.
func (s *Session) Deposed() bool { return s.deposed.Load() }

// completed forgets the subscription id when its leader, on the link l, sends the last delivery. If the id is by now in
// use on another link, it belongs to a new subscription, which stays.
func (s *Session) completed(l *leaderLink, id uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sub, ok := s.subs[id]; ok && sub.handle.link == l {
		delete(s.subs, id)
	}
}

// responded is called for each response of a leader, before it is forwarded to the client. It counts off an answered
// SETTLE, and forgets a subscription that the leader has refused.
func (s *Session) responded(l *leaderLink, h *protocol.Header) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.Opcode() == protocol.OpSettle {
		l.settles--
		return
	}
	if h.Status() == protocol.OK {
		return
	}
	for id, sub := range s.subs {
		if sub.correlation == h.Correlation() && sub.opcode == h.Opcode() && sub.handle.link == l {
			delete(s.subs, id)
			if h.Status() == protocol.NotLeader {
				// Note that the node no longer leads, for Deposed to report.
				s.deposed.Store(true)
			}
			return
		}
	}
}

// forget removes a handle and its subscriptions. mu is held.
func (s *Session) forget(h *Handle) {
	delete(h.link.handles, h.id)
	maps.DeleteFunc(s.subs, func(_ uint32, sub subscription) bool { return sub.handle == h })
}
