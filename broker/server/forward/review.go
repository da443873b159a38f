package forward

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// retireTimeout is how long a former leader has to answer what it was sent before its link is closed.
const retireTimeout = time.Second

var errUnreachable = errors.New("the node is unreachable")

// Review closes the links that are silent or lead to unreachable nodes, and retires the handles of partitions that have
// another leader. A former leader ends its handles by itself; this covers one that is frozen, cut off or stuck on its
// disk. The server calls Review several times a second, with changed set if the leader table has changed since the last
// call. For an idle client it may wait a few seconds, unless soon is set.
func (s *Session) Review(now time.Time, changed bool) (soon bool) {
	c := s.router.cluster
	var dead, silent []*leaderLink
	s.mu.Lock()
	// recheck asks for the same review as a change of leaders, for example of a handle that was opened meanwhile.
	changed, s.recheck = changed || s.recheck, false
	// The client's group memberships are lost if the metadata leader, which coordinates them, has changed.
	coordinatorMoved := changed && s.coordinator != nil && c.MetaLeader() != 0 && c.MetaLeader() != s.coordinator.node
	for _, l := range s.links {
		switch {
		// The link is not connected yet, or the session has ended, so there is nothing to review.
		case l.nc == nil || s.closed:
		case !c.Reachable(l.node):
			dead = append(dead, l)
		case l.silent(now):
			silent = append(silent, l)
		case changed && l.retiring: // one request to retire at a time; look again in the next review
			s.recheck = true
		case changed:
			s.retireMoved(l)
		default:
			s.fenceUnused(l)
		}
		soon = soon || s.recheck || l.probe.pinged
	}
	s.mu.Unlock()
	for _, l := range dead {
		l.fail(errUnreachable)
	}
	for _, l := range silent {
		s.router.options.Log.Warn("a forwarding connection is stalled", "node", fmt.Sprintf("%016x", l.node), "error", errSilent)
		l.fail(errSilent)
	}
	if coordinatorMoved {
		s.abort(errCoordinatorMoved)
	}
	return soon
}

// retireMoved finds the handles of l whose partitions now have another leader, and asks the old leader in the
// background to retire them. They are forgotten only after its answer. mu is held.
func (s *Session) retireMoved(l *leaderLink) {
	var moved []*Handle
	var payload []byte
	for id, h := range l.handles {
		// A recalled handle is retired although its leader stays, so that its reader returns to this node's replica.
		if node := s.router.cluster.Leader(h.topic, h.partition); h.recalled || node != 0 && node != l.node {
			h.retired.Store(true)
			moved, payload = append(moved, h), binary.BigEndian.AppendUint32(payload, id)
		}
		if len(moved) == maxRetired { // the next review retires the rest
			s.recheck = true
			break
		}
	}
	if len(moved) == 0 {
		return
	}
	l.retiring = true
	s.deposed.Store(true)
	s.spawn(func() {
		ctx, cancel := context.WithTimeout(s.life, retireTimeout)
		defer cancel()
		_, flushes, err := l.call(ctx, nodeop.Retire, 0, "", payload)
		if err != nil {
			l.fail(err)
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, h := range moved {
			s.forget(h)
		}
		l.answered, l.retiring = flushes, false // the answer shows that all earlier frames are answered too
	})
}

// fenceUnused lets go of a link on which the client has nothing open any more. It sends a fence, whose answer shows
// that everything before it has been answered. From then on the client keeps its connection if that node fails. mu is
// held.
func (s *Session) fenceUnused(l *leaderLink) {
	if l.inUse() || !l.needed() || l.fencing {
		return
	}
	l.fencing = true
	s.spawn(func() {
		_, flushes, err := l.call(s.life, nodeop.Fence, 0, "", nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		l.fencing = false
		if err == nil { // otherwise the link or the session has ended
			l.answered = max(l.answered, flushes)
		}
	})
}

// maxRetired is how many handles one nodeop.Retire lists, so that it fits a control frame.
const maxRetired = 10_000

// quiesceState is how far Quiesce has come.
type quiesceState uint8

const (
	delivering quiesceState = iota
	quiescing
	quiesced
)

// Quiesce asks the leaders to deliver nothing more, because this node is stopping. It does not wait: it reports
// whether they have all confirmed that, and answered the runs forwarded before the first call.
func (s *Session) Quiesce() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.connected()
	if s.closed || len(list) == 0 {
		return true
	}
	if s.quiesce == delivering {
		s.quiesce = quiescing
		s.spawn(func() {
			for _, l := range list {
				if _, _, err := l.call(s.life, nodeop.Quiesce, 0, "", nil); err != nil {
					l.fail(err)
				}
			}
			s.mu.Lock()
			s.quiesce = quiesced
			s.mu.Unlock()
		})
	}
	return s.quiesce == quiesced
}

// Settling reports whether a leader has yet to answer a forwarded SETTLE, the request with which a worker acks or fails
// jobs.
func (s *Session) Settling() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.links {
		if l.settles > 0 {
			return true
		}
	}
	return false
}

// Consuming reports whether the client is a group member or a queue consumer on another node, and so may have work
// in hand.
func (s *Session) Consuming() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sub := range s.subs {
		if sub.queue() {
			return true
		}
	}
	return s.coordinator != nil
}
