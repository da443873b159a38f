package logindex

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A flow is a job together with the jobs that continue it. A walk follows one flow from job to job, and a hop is the
// lookup of one job on the way.

// This file follows many jobs at once to the ends of their flows, so that retention knows which of them are still
// needed. It has no clock, lock or I/O: its owner looks up each hop.
//
// A key is the offset or the ticket of a job in the owner's partition. The owner passes them in ascending pages. A walk
// that reaches a job which another has reached shares that one's outcome, so a chain is not followed from each step again.

const (
	// recentHops is how many recent jobs a walk passes before it takes its flow for open. An endless chain has no last job.
	recentHops = 64
	// Beyond maxReached remembered jobs, a walk remembers only one in sparseReached.
	maxReached, sparseReached = 8192, 1024
	// walkMemory is the bytes of a walk with its entry in a map.
	walkMemory = 200
)

// FlowHop is what has become of one job. The zero value is a job that no longer exists. It travels between nodes.
type FlowHop struct {
	Open    bool         `json:"open,omitempty"`     // it can still run, or waits for its parts
	EndedAt int64        `json:"ended_at,omitempty"` // ns since 1970
	Next    jobwire.Link `json:"next,omitzero"`      // where its handle leads, if anywhere
}

// walk follows the handle of one job.
type walk struct {
	key     uint64
	at      jobwire.Link
	joined  *walk // has the outcome in its place
	open    bool  // also while it is not known
	endedAt int64
	recent  int // hops since it last began to move
	keys    int // jobs with a key that it has reached
}

// leader returns the walk whose outcome w shares, which is w itself unless it has joined another. It also points the
// walks on the way directly at the result, so that later calls are short.
func (w *walk) leader() *walk {
	last := w
	for last.joined != nil {
		last = last.joined
	}
	for w != last {
		next := w.joined
		w.joined = last
		w = next
	}
	return last
}

// needed reports whether retention must keep the walk's first job, because its flow may still be open, or ended at or
// after cutoff.
func (w *walk) needed(cutoff int64) bool {
	outcome := w.leader()
	return outcome.open || outcome.endedAt >= cutoff
}

// FlowWalks is the walks from one page of keys. A flow that ended before a cutoff, in ns since 1970, is no longer needed.
//
// Ownership: not safe for concurrent use.
type FlowWalks struct {
	Topic   string
	Queue   jobwire.Queue // of the keys
	Tickets bool          // the keys are tickets

	page    []*walk
	moving  []*walk
	reached map[uint64]*walk // by key
}

// Memory estimates the bytes of the walks.
func (s *FlowWalks) Memory() int64 { return walkMemory * int64(len(s.page)+len(s.reached)) }

// Begin starts a walk for each job of the next page. keys are ascending and at or after from, so what is remembered
// about earlier jobs is dropped. A job that an earlier walk has passed shares that walk's outcome, and needs no lookup.
// No walk may be moving.
func (s *FlowWalks) Begin(from uint64, keys []uint64) {
	maps.DeleteFunc(s.reached, func(key uint64, _ *walk) bool { return key < from })
	if len(s.reached) == 0 {
		s.reached = make(map[uint64]*walk)
	}
	s.page = nil
	for _, key := range keys {
		w := &walk{key: key, at: s.linkTo(key), open: true, joined: s.reached[key]}
		s.page = append(s.page, w)
		if w.joined == nil {
			s.reached[key] = w
			s.moving = append(s.moving, w)
		}
	}
}

func (s *FlowWalks) linkTo(key uint64) jobwire.Link {
	if s.Tickets {
		return jobwire.Link{Topic: s.Topic, Queue: s.Queue, Offset: protocol.NoStop, Ticket: key}
	}
	return jobwire.Link{Topic: s.Topic, Queue: s.Queue, Offset: key}
}

// keyOf returns the ticket or offset of a link's job, depending on which of them these walks track. has is false for a
// job in another queue or partition.
func (s *FlowWalks) keyOf(l jobwire.Link) (key uint64, has bool) {
	if s.Tickets {
		return l.Ticket, l.Queue == s.Queue && l.Ticket != 0
	}
	return l.Offset, l.Queue == s.Queue && l.Offset != protocol.NoStop
}

// Moving reports whether a walk needs another hop.
func (s *FlowWalks) Moving() bool { return len(s.moving) > 0 }

// Next returns up to most jobs for the owner to look up, all of one queue and partition so that one request can ask for
// them. It moves their walks to the front of the list, where Apply expects them. Moving must be true.
func (s *FlowWalks) Next(most int) (jobs []jobwire.Link) {
	queue := s.moving[0].at.Queue
	for i, w := range s.moving {
		if n := len(jobs); w.at.Queue == queue && n < most {
			s.moving[i], s.moving[n] = s.moving[n], w
			jobs = append(jobs, w.at)
		}
	}
	return jobs
}

// Apply advances the walks of the first jobs that Next has returned, each by its hop. Those that need another hop go to
// the back of the list.
func (s *FlowWalks) Apply(hops []FlowHop, cutoff int64) {
	asked := s.moving[:len(hops)]
	s.moving = s.moving[len(hops):]
	for i, w := range asked {
		if s.move(w, hops[i], cutoff) {
			s.moving = append(s.moving, w)
		}
	}
	if !s.Moving() {
		s.moving = nil
	}
}

// move advances w by one hop, and reports whether it needs another. A walk ends at the end of its flow, or when it has
// passed recentHops jobs that ended since cutoff. It also ends at a job that another walk has reached, and then shares
// the result of that walk, so that a long chain is followed only once.
func (s *FlowWalks) move(w *walk, hop FlowHop, cutoff int64) bool {
	w.endedAt = max(w.endedAt, hop.EndedAt)
	if hop.Next.Topic == "" {
		w.open = hop.Open
		return false
	}
	w.at = hop.Next
	if key, has := s.keyOf(w.at); has {
		if other := s.reached[key]; other != nil {
			w.join(other.leader())
			return false
		}
		w.keys++
		// To bound memory, a full table remembers only every few jobs. Another walk then joins a few hops later.
		if len(s.reached) < maxReached || w.keys%sparseReached == 0 {
			s.reached[key] = w
		}
	}
	if hop.EndedAt >= cutoff {
		w.recent++
	}
	return w.recent < recentHops
}

// join makes w share the result of another walk that has reached the same job.
func (w *walk) join(leader *walk) {
	if leader == w { // the links form a cycle, in which no job runs
		w.open = false
		return
	}
	w.joined = leader
}

// Resume makes the walks of the page move again from where they have stopped, to find out whether their flows have
// ended since. Walks that share an outcome are resumed only once. No walk may be moving.
func (s *FlowWalks) Resume() {
	resumed := make(map[*walk]bool)
	for _, w := range s.page {
		if w = w.leader(); !resumed[w] {
			resumed[w], w.open, w.recent = true, true, 0
			s.moving = append(s.moving, w)
		}
	}
}

// Needed returns the jobs of the page that retention must keep, because their flows may be open or ended at or after
// cutoff. open says whether the flow of the first such job may be open. The other jobs are dropped from the page.
func (s *FlowWalks) Needed(cutoff int64) (keys []uint64, open bool) {
	s.page = slices.DeleteFunc(s.page, func(w *walk) bool { return !w.needed(cutoff) })
	for _, w := range s.page {
		keys = append(keys, w.key)
	}
	return keys, len(keys) > 0 && s.page[0].leader().open
}
