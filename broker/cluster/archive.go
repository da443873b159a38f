package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A replica archives what it removes from its own log. It misses what was removed before it got its snapshot, so it
// compares its archive with those of all other replicas after each start, snapshot and rebuild, and copies the rest.

// maxArchivePause is how many election timeouts separate the attempts to complete an archive.
const maxArchivePause = 16

// archiveTask is a replica on this node whose archive may be incomplete.
type archiveTask struct {
	at      time.Time // of the next attempt
	pause   int       // election timeouts before the next attempt; 0 = the task was added since the last one began
	lacks   bool      // it is not compared yet, or lacks what an available replica has
	failure error     // of the last attempt
}

// archives is the state of this node's work on archives.
//
// Bounds: one entry for each replica on this node.
type archives struct {
	added signal

	mu    sync.Mutex
	tasks map[meta.PartitionID]*archiveTask
	waits map[meta.PartitionID]archiveWait // of the moves that this node leads
}

// compare schedules a comparison of a replica's archive with those of the other replicas, after which Node.copyArchives
// copies what is missing. It replaces any earlier task for the replica, so that the backoff starts afresh, but keeps
// the last failure for the status. It does not block.
func (a *archives) compare(id meta.PartitionID) {
	a.mu.Lock()
	if a.tasks == nil {
		a.tasks = map[meta.PartitionID]*archiveTask{}
	}
	next := &archiveTask{lacks: true}
	if old := a.tasks[id]; old != nil {
		next.failure = old.failure
	}
	a.tasks[id] = next
	a.mu.Unlock()
	a.added.notify()
}

// noticePeer restarts the unfinished comparisons when a node comes up, because they may have skipped that node.
func (a *archives) noticePeer(_ meta.NodeID, up bool) {
	if !up {
		return
	}
	a.mu.Lock()
	for id, t := range a.tasks {
		a.tasks[id] = &archiveTask{lacks: true, failure: t.failure}
	}
	a.mu.Unlock()
	a.added.notify()
}

// due returns the tasks whose time has come, and how many others there are.
func (a *archives) due() (due map[meta.PartitionID]*archiveTask, later int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	due, now := maps.Clone(a.tasks), time.Now()
	maps.DeleteFunc(due, func(_ meta.PartitionID, t *archiveTask) bool { return now.Before(t.at) })
	return due, len(a.tasks) - len(due)
}

// failure returns why the last attempt to complete a replica's archive failed, or nil.
func (a *archives) failure(id meta.PartitionID) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t := a.tasks[id]; t != nil {
		return t.failure
	}
	return nil
}

// copyArchives is the loop that fills the gaps in the archives of this node's replicas, one replica at a time. It wakes
// when a task is added, and once per election timeout while tasks are unfinished.
func (n *Node) copyArchives() {
	a := &n.archives
	for n.life.Err() == nil {
		added := a.added.next()
		due, later := a.due()
		for _, id := range slices.SortedFunc(maps.Keys(due), meta.ComparePartitions) {
			n.attemptArchive(id, due[id])
		}
		var retry <-chan time.Time
		if len(due)+later > 0 {
			retry = time.After(n.options.ElectionTimeout)
		}
		select {
		case <-added:
		case <-retry:
		case <-n.life.Done():
		}
	}
}

// attemptArchive tries once to complete a replica's archive. It drops the task if nothing is left to do, and otherwise
// schedules a retry with backoff. If the task was added again during the attempt, the new one stays due.
func (n *Node) attemptArchive(id meta.PartitionID, t *archiveTask) {
	a := &n.archives
	lacks, mustRepeat, err := n.completeArchive(id)
	if errors.Is(err, storage.ErrClosed) || n.life.Err() != nil {
		err = nil // the replica or the node is closing, which is no failure of the copy
	}
	a.mu.Lock()
	current := a.tasks[id]
	firstFailure := err != nil && current.failure == nil
	current.failure = err
	if current == t {
		t.lacks, t.pause = lacks, min(max(1, 2*t.pause), maxArchivePause)
		t.at = time.Now().Add(time.Duration(t.pause) * n.options.ElectionTimeout)
		if !lacks && !mustRepeat {
			delete(a.tasks, id)
		}
	}
	a.mu.Unlock()
	if firstFailure {
		n.log.Warn("copying an archive failed and will be retried", "partition", n.nameOf(id), "error", err)
	}
}

// completeArchive copies the archived segments that this node's replica lacks. It takes them from the other replicas,
// and then from the old copies that a rebuild has set aside on this node. lacks reports that segments are still
// missing. again reports that a source was down, so the attempt must be repeated even if nothing is
// known to be missing.
func (n *Node) completeArchive(id meta.PartitionID) (lacks, again bool, failure error) {
	g := n.raft.Group(id)
	if g == nil || g.Status().Stopped || !g.MayLackArchive() {
		return false, false, nil
	}
	p := n.placementOf(id)
	for _, r := range slices.Concat(p.Replicas, p.Leaving) {
		if r.Node == n.self {
			continue
		}
		if !n.net.Up(r.Node) {
			again = true
			continue
		}
		left, err := g.CopyArchive(n.life, r.Node)
		switch {
		case errors.Is(err, protocol.NotLeader), errors.Is(err, protocol.NoQuorum), errors.Is(err, protocol.UnknownOutcome):
			again = true // its replica is not running, or its node went down
		case err != nil:
			lacks, failure = true, fmt.Errorf("from node %s: %w", n.member(r.Node).Name(), err)
		case left > 0:
			lacks = true
		}
	}
	// The old copies are used only once the other replicas have nothing more. During a rebuild that waits, and the end of
	// the rebuild adds the task again.
	if lacks || g.Status().Rebuilding {
		return lacks, again, failure
	}
	lacks, err := g.AdoptArchives(n.life)
	if err != nil {
		return false, true, fmt.Errorf("from %s, which can be deleted to give that archive up: %w", replica.AsideDir(id), err)
	}
	return lacks, again, failure
}

// archivesComplete returns an error while a replica on this node may still lack archived segments that it can copy from
// another. Synced calls it, so that a node does not count as in sync before its archives are complete.
func (n *Node) archivesComplete() error {
	a, count := &n.archives, 0
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, t := range a.tasks {
		count += int(bit.Of[uint64](t.lacks))
	}
	if count == 0 {
		return nil
	}
	return fmt.Errorf("the archives of %s on this node are still being compared or copied", display.Count(count, "replica"))
}

// reportArchive adds a problem to this node's report if a replica's archive cannot be copied, or if a move that the
// replica leads waits for archives. A damaged replica is skipped, because reportRebuild reports its damage instead.
func (n *Node) reportArchive(r *report, s *replica.Status) {
	n.archives.mu.Lock()
	text := n.archives.waits[s.ID].text
	n.archives.mu.Unlock()
	if text != "" {
		text = "no replica is dropped yet, because " + text
	} else if err := n.archives.failure(s.ID); err != nil {
		text = "cannot copy the archive " + err.Error()
	}
	if text != "" && s.Err == nil && len(r.Problems) < maxProblems {
		r.Problems = append(r.Problems, problem{s.ID, fmt.Sprintf("%.600s", text)})
	}
}

// archiveProblems returns a line for the health report if archives cannot be copied, or if moves wait for an operator
// because of them.
func (n *Node) archiveProblems() []string {
	a, count := &n.archives, 0
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, t := range a.tasks {
		count += int(bit.Of[uint64](t.failure != nil))
	}
	for _, w := range a.waits {
		count += int(bit.Of[uint64](w.blocked))
	}
	if count == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s cannot be copied now; millrace cluster status says why", display.Count(count, "archive"))}
}
