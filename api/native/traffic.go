package native

import "github.com/millrace-mq/millrace/protocol"

// traffic is a kind of operation. A link carries its frames in order, so a session keeps the kinds that would delay each
// other on separate links. Behind a proxy, a session serves many unrelated clients.
type traffic uint8

const (
	requests  traffic = iota // they share a link with publishes or jobs
	publishes                // in a cluster, a SETTLE waits for the earlier runs of its link, however distant their leaders are
	jobs
	reads
	backlogs   // reads that have fallen behind
	costlyRuns // runs that are costly to validate
)

// linkUse is what a link carries, or an operation needs.
type linkUse struct {
	traffic traffic
	topic   string // of costlyRuns
}

// trafficOf returns the kind of traffic that a subscription causes, which decides the connections that it may share: a
// queue's jobs, a read, or a read that is catching up on a backlog.
func trafficOf(op protocol.Opcode, in *Inbox) traffic {
	switch {
	case op != protocol.OpSubscribe:
		return jobs
	case in.Behind:
		return backlogs
	}
	return reads
}

// accepts reports whether the link may carry a kind of traffic. Reads, backlogs and costly runs never share a link with
// another kind. Publishes and jobs are kept apart only in a cluster. The session's mu is held.
func (l *sharedLink) accepts(t traffic) bool {
	own := l.use.traffic
	if own > jobs || t > jobs {
		return own == t
	}
	return own == t || own == requests || t == requests || !l.member
}

// hasRoom reports whether a connection can take another operation on a partition within the broker's limits per
// connection. Each running operation may add one handle and one subscription, so the check counts it as both. A
// partition that is already open needs no new handle. mu is held.
func (s *Session) hasRoom(l *sharedLink, name partitionName) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	limits := s.limits.Load()
	return !l.retired && l.users < limits.subscriptions && (len(l.handles)+l.users < limits.handles || l.handles[name] != nil)
}

// pick returns an open link that has room and suits the operation, or nil if a new one should be opened. Runs that are
// costly to validate block their link, so each topic gets its own: the one that it has used before, or else an idle
// one. Once there are maxIsolated of them, the least busy is shared.
func (s *Session) pick(name partitionName, use linkUse) *sharedLink {
	s.mu.Lock()
	defer s.mu.Unlock()
	var best *sharedLink
	// otherTopics counts the suitable links that are used for other topics.
	otherTopics := 0
	for _, l := range s.links {
		if !l.accepts(use.traffic) || !s.hasRoom(l, name) {
			continue
		}
		if l.use.topic == use.topic {
			best = l
			break
		}
		otherTopics++
		if best == nil || l.users < best.users {
			best = l
		}
	}
	// Open a new link if there is none, or if the best one is busy with another topic and more may be opened.
	if best == nil || best.use.topic != use.topic && best.users > 0 && otherTopics < maxIsolated {
		return nil
	}
	best.users, best.used = best.users+1, true
	// Plain requests can share a link with publishes or jobs, so they do not change what it is used for.
	if use.traffic != requests {
		best.use = use
	}
	return best
}

// pickAny returns any connection that has room, whatever traffic it carries, or nil. It is the fallback for when no new
// connection can be opened. The caller releases the connection.
func (s *Session) pickAny(name partitionName) *sharedLink {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.links {
		if s.hasRoom(l, name) {
			l.users, l.used = l.users+1, true
			return l
		}
	}
	return nil
}
