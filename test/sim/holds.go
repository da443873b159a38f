package sim

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// A task that has looked at a log and then waits for the disk can wake up in a log that has changed. This file holds
// single disk calls for seconds while all others proceed.
//
// A truncation or a snapshot takes a few calls, so a random time would seldom fall into one. A held call therefore
// continues in the middle of a sequence of calls that its log has seldom seen before.

const (
	// longestHold outlasts a failover.
	longestHold = 9 * time.Second
	// A step is rare the first rareTimes times that a log takes it.
	rareTimes = 2
	// changeSteps is about the number of rare steps in a truncation. Most holds end within that many.
	changeSteps = 20
	// incomingDir is where a follower collects the files of a snapshot. Its log changes only when they are moved out.
	incomingDir = "incoming"
)

// heldKinds has the percentage of faults before which a call of each kind is held. Readers and background tasks are
// preferred, because most other calls are made under a lock that keeps their log from changing.
var heldKinds = []struct {
	kind    vfs.OpKind
	percent int
}{
	{vfs.OpStartWriteback, 70}, {vfs.OpRead, 35}, {vfs.OpRead, 20}, {vfs.OpRemove, 12}, {vfs.OpAllocate, 6}, {vfs.OpClose, 6},
	{vfs.OpOpen, 4}, {vfs.OpOpenWrite, 2}, {vfs.OpWrite, 2}, {vfs.OpSync, 2}, {vfs.OpSyncDir, 2}, {vfs.OpTruncate, 2},
	{vfs.OpRename, 2}, {vfs.OpReadDir, 2}, {vfs.OpRemoveAll, 2},
}

// hold is the delay of one call to the files of a partition.
type hold struct {
	kind      vfs.OpKind
	from      time.Duration // the first call of that kind from then on is held
	longest   time.Duration
	rareSteps int // how many may still overtake it
	released  chan struct{}
	log       string // the directory of the held call
}

// call is a disk call without the details that differ between its repetitions.
type call struct {
	kind      vfs.OpKind
	extension string
}

// step is two consecutive calls to the files of one partition.
type step struct {
	log            string
	previous, next call
}

// holds are the held calls of one disk.
type holds struct {
	history *workload.History
	owner   string

	active atomic.Bool // from the first plan until releaseAll

	mu       sync.Mutex
	planned  []*hold
	current  []*hold
	lastCall map[string]call // by the directory of the partition
	seen     map[step]int
}

func newHolds(h *workload.History, owner string) *holds {
	return &holds{history: h, owner: owner, lastCall: map[string]call{}, seen: map[step]int{}}
}

// delayTasks precedes a fault of n. It may delay some of the node's disk calls, and the clients that read.
func (c *simCluster) delayTasks(n *node) {
	rng := c.run.Rand(fmt.Sprint("delays ", c.run.Now()))
	holding := seeded.Active() && c.run.On("held_calls", 10)
	if holding {
		c.holdCalls(n, rng)
	}
	stalling := c.run.On("stalled_readers", 10) && rng.IntN(3) > 0
	if stalling {
		c.run.env.StallReaders(workload.Between(rng, longestHold/3, longestHold))
	}
	if holding || stalling { // other work queues up behind the delayed
		c.pass(workload.Between(rng, 0, 300*time.Millisecond))
	}
}

// holdCalls plans holds, and gives them time to begin.
func (c *simCluster) holdCalls(n *node, rng *rand.Rand) {
	if !c.heldBefore {
		c.heldBefore = true
		c.run.AddSlack(longestHold)
	}
	var planned []*hold
	for _, k := range heldKinds {
		if rng.IntN(100) >= k.percent {
			continue
		}
		planned = append(planned, &hold{
			kind:      k.kind,
			from:      c.run.Now() + workload.Between(rng, 0, workload.OneOf(rng, 0, 0, 0, 5*time.Second)),
			longest:   workload.Between(rng, workload.OneOf(rng, 0, longestHold, longestHold), longestHold),
			rareSteps: rng.IntN(changeSteps * workload.OneOf(rng, 1, 1, 1, 4)),
			released:  make(chan struct{}),
		})
	}
	n.disk.noteBlocked()
	n.disk.holds.plan(planned)
	const patience, poll = 500 * time.Millisecond, 100 * time.Millisecond
	for end := c.run.Now() + patience; n.disk.holds.isDue() && c.run.Now() < end; {
		c.pass(poll)
	}
}

// releaseCalls ends all holds.
func (c *simCluster) releaseCalls() {
	for _, n := range c.nodes {
		n.disk.holds.releaseAll()
	}
}

// plan replaces the holds that have not begun.
func (s *holds) plan(planned []*hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.planned = planned
	s.active.Store(true)
}

func (s *holds) releaseAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.current {
		close(h.released)
	}
	s.planned, s.current = nil, nil
	s.active.Store(false)
}

func (s *holds) isHolding() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.current) > 0
}

// isDue reports whether a hold waits for nothing but its call.
func (s *holds) isDue() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.planned, func(h *hold) bool { return h.from <= s.history.Now() })
}

// heldIn reports whether a call to the files of a log is held.
func (s *holds) heldIn(log string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.current, func(h *hold) bool { return h.log == log })
}

// delay returns when a call may proceed.
func (s *holds) delay(op vfs.Op) {
	log, ok := partitionOf(op.Name)
	if !ok {
		return
	}
	if !strings.HasPrefix(op.Name, path.Join(log, incomingDir)) {
		s.advance(log, op)
	}
	if !s.active.Load() {
		return
	}
	time.Sleep(time.Microsecond) // other tasks can run between any two calls
	h := s.begin(log, op)
	if h == nil {
		return
	}
	s.history.Note(s.owner, "holds %v", op)
	s.history.Reach("held " + op.Kind.String())
	select {
	case <-h.released:
	case <-time.After(h.longest):
		s.forget(h)
	}
	s.history.Note(s.owner, "continues %v", op)
}

// advance counts a step. If that is rare, it releases the calls that have waited for it.
func (s *holds) advance(log string, op vfs.Op) {
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := step{log, s.lastCall[log], call{op.Kind, path.Ext(op.Name)}}
	s.lastCall[log] = taken.next
	s.seen[taken]++
	if s.seen[taken] > rareTimes {
		return
	}
	var kept []*hold
	for _, h := range s.current {
		if h.log == log {
			h.rareSteps--
		}
		if h.rareSteps >= 0 {
			kept = append(kept, h)
			continue
		}
		s.history.Reach("held call continues at a rare step")
		close(h.released)
	}
	s.current = kept
}

// begin returns the hold that applies to a call, or nil.
func (s *holds) begin(log string, op vfs.Op) *hold {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.planned, func(h *hold) bool { return h.kind == op.Kind && h.from <= s.history.Now() })
	if i < 0 {
		return nil
	}
	h := s.planned[i]
	h.log = log
	s.planned = slices.Delete(s.planned, i, i+1)
	s.current = append(s.current, h)
	return h
}

func (s *holds) forget(h *hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = slices.DeleteFunc(s.current, func(other *hold) bool { return other == h })
}

// countOvertaking counts the changes of a log that meet a held call.
func (c *simCluster) countOvertaking(n *node, op vfs.Op) {
	log, ok := partitionOf(op.Name)
	if !ok || !n.disk.holds.heldIn(log) {
		return
	}
	switch {
	case op.Kind == vfs.OpTruncate && removesFrames(n.Disk, op):
		c.run.Reach("truncation during a held call")
	case op.Kind == vfs.OpRemove && path.Ext(op.Name) == ".wal":
		c.run.Reach("deletion during a held call")
	case op.Kind == vfs.OpRename && op.Name == log:
		c.run.Reach("rebuild during a held call")
	case op.Kind == vfs.OpRename && path.Dir(op.Name) == path.Join(log, incomingDir) && path.Ext(op.To) == ".wal":
		c.run.Reach("snapshot during a held call")
	}
}

// partitionOf returns the directory of the partition to which a path belongs.
func partitionOf(name string) (dir string, ok bool) {
	const depth = 3 // topics/NAME.ID/NUMBER
	parts := strings.SplitN(name, "/", depth+1)
	if len(parts) < depth || parts[0] != "topics" || strings.Trim(parts[2], "0123456789") != "" {
		return "", false
	}
	return strings.Join(parts[:depth], "/"), true
}
