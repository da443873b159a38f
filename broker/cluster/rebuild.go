package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

const (
	maxRenewals = 1000 // in one command
	maxProblems = 100  // replicas of one node whose problem a report describes

	// maxRebuildPause is how many election timeouts separate the attempts to rebuild replicas that are blocked.
	maxRebuildPause = 8

	// renewalPatience is for how many election timeouts one attempt to renew replicas waits for the metadata.
	renewalPatience = 30

	// readErrorGrace is how long reads must fail before a replica is given up. By then a brief outage has passed, and
	// the next leader has reported it if its disk has the same fault.
	readErrorGrace = 15 * time.Second

	// blockedReadGrace replaces readErrorGrace for a read that does not return. Network volumes pause for tens of seconds.
	blockedReadGrace = time.Minute
)

// rebuilds is what this node reports of the rebuilding of its replicas.
type rebuilds struct {
	blocked atomic.Pointer[map[meta.PartitionID]string] // why damaged replicas are not being rebuilt
	done    atomic.Uint64

	checks map[meta.PartitionID]sourceCheck // of the last round; owned by Node.rebuild
}

// reasons returns why each damaged replica on this node is not being rebuilt, as of the last attempt. The caller must
// not change the map.
func (r *rebuilds) reasons() map[meta.PartitionID]string {
	if m := r.blocked.Load(); m != nil {
		return *m
	}
	return nil
}

// rebuild is the loop that gets this node's damaged replicas replaced. It only asks the metadata for new replica IDs;
// each partition's leader then copies the data to the new replica. The loop backs off while the same replicas stay
// blocked, and logs each reason once.
func (n *Node) rebuild() {
	// pause is in election timeouts.
	for pause := 1; concurrent.Sleep(n.life, time.Duration(pause)*n.options.ElectionTimeout) == nil; {
		n.announceDamage()
		n.noticeReplacedMetadata()
		blocked, before := n.renewDamaged(), n.rebuilds.reasons()
		n.rebuilds.blocked.Store(&blocked)
		newReasons := 0
		for id, why := range blocked {
			if before[id] == why {
				continue
			}
			if newReasons++; newReasons <= maxProblems {
				n.log.Warn("a damaged replica is not being rebuilt", "partition", n.nameOf(id), "reason", why)
			}
		}
		pause = min(2*pause, maxRebuildPause)
		if len(blocked) == 0 || newReasons > 0 {
			pause = 1
		}
	}
}

// renewDamaged proposes a new replica ID (a renewal) for each damaged replica on this node, which starts its rebuild. A
// damaged copy may still hold the only readable version of some messages. So it is given up only if its group has a
// healthy majority without it, and the copy to rebuild from has been read in full. The result has the reason for each
// replica that is left as it is.
func (n *Node) renewDamaged() map[meta.PartitionID]string {
	blocked := map[meta.PartitionID]string{}
	// checks has the progress of checkSource from earlier calls. It is carried over only for replicas that still wait
	// for that check.
	checks := n.rebuilds.checks
	n.rebuilds.checks = map[meta.PartitionID]sourceCheck{}
	var damaged []replica.Status
	for _, g := range n.raft.Unhealthy() {
		switch s := g.Status(); {
		// Skip a replica that is not damaged, or whose damage is too recent to act on.
		case !errors.Is(s.Err, replica.ErrDamaged), tooEarlyToRebuild(s.Err):
		case s.ID == meta.Group:
			if err := n.repairMetadata(g); err != nil {
				blocked[s.ID] = err.Error()
			}
		case n.awaitsRenewal(s):
			damaged = append(damaged, s)
		}
	}
	// After a rollback of the data directory, no partition is renewed until the metadata has been rebuilt.
	if d, _ := n.rollback.distrusted(); d != nil || len(damaged) == 0 {
		return blocked
	}
	// Without a running replica of the metadata, give up for now. Sync would wait for it, and only this loop repairs it.
	if g := n.raft.Group(meta.Group); g == nil || g.Status().Stopped {
		for _, status := range damaged {
			blocked[status.ID] = "this node's replica of the metadata has stopped"
		}
		return blocked
	}
	// The metadata can also become unreadable while Sync or Propose waits for it.
	ctx, cancel := context.WithTimeout(n.life, renewalPatience*n.options.ElectionTimeout)
	defer cancel()
	syncErr := n.Sync(ctx)
	s := n.survey(n.life, 0)
	until := time.Now().Add(sourceCheckTime * n.options.ElectionTimeout)
	// Decide for each damaged replica whether it can be renewed now.
	var moves []meta.Move
	var renewed []replica.Status
	for _, status := range damaged {
		p := n.placementOf(status.ID)
		err := n.mayRebuild(status)
		if err == nil {
			err = s.canSpare(status.ID, &p, n.self)
		}
		// Every replica is damaged, so the operator needs the advice for a lost checkpoint instead.
		if err != nil && errors.Is(status.Err, clusterapi.ErrCheckpoint) && len(s.damaged[status.ID]) >= len(p.Replicas) {
			err = errNoUsableCheckpoint
		}
		if err == nil {
			err = syncErr
		}
		if err == nil {
			n.rebuilds.checks[status.ID], err = n.checkSource(status.ID, s.sourceFor(status.ID, &p, n.self), checks[status.ID], until)
		}
		if errors.Is(err, errStillChecking) {
			continue
		}
		if g := n.raft.Group(status.ID); g != nil && g.Status().Err == nil { // the disk recovered meanwhile
			continue
		}
		r, _ := p.On(n.self)
		if err != nil {
			blocked[status.ID] = err.Error()
		} else if r.ID == status.Self && len(moves) < maxRenewals {
			moves, renewed = append(moves, meta.Move{PartitionID: status.ID, Version: p.Version, Renew: []meta.NodeID{n.self}}), append(renewed, status)
		}
	}
	if len(moves) == 0 {
		return blocked
	}
	err := n.Propose(ctx, meta.Command{Reassign: moves})
	for _, status := range renewed {
		if err != nil {
			blocked[status.ID] = err.Error()
		} else {
			n.logRebuild(status.ID, status.Err)
		}
	}
	return blocked
}

// tooEarlyToRebuild reports whether the damage is a read error so recent that the disk may still recover from it.
func tooEarlyToRebuild(damage error) bool {
	read, ok := errors.AsType[*diskwatch.ReadError](damage)
	if ok && read.Blocked {
		return time.Since(read.Since) < blockedReadGrace
	}
	return ok && time.Since(read.Since) < readErrorGrace
}

// placementOf returns where this node's metadata puts the replicas of a partition, or the zero value for an unknown
// partition.
func (n *Node) placementOf(id meta.PartitionID) (p meta.Partition) {
	n.read(func(s *meta.State) { p, _ = s.Placement(id) })
	return p
}

// nameOf returns TOPIC/PARTITION, or "metadata".
func (n *Node) nameOf(id meta.PartitionID) string {
	name := id.String()
	n.read(func(s *meta.State) {
		if t := s.TopicByID(id.Topic); t != nil {
			name = topicPartition{t, id.Partition}.String()
		}
	})
	return name
}

// awaitsRenewal reports whether the metadata still lists this replica ID for this node. If not, the replica is already
// being replaced or moved.
func (n *Node) awaitsRenewal(s replica.Status) bool {
	p := n.placementOf(s.ID)
	r, _ := p.On(n.self)
	return r.ID == s.Self
}

// mayRebuild returns an error if something on this node speaks against rebuilding a replica now, such as a full disk or
// too many recent rebuilds.
func (n *Node) mayRebuild(s replica.Status) error {
	switch {
	case n.host.Store().Stats().Full && !errors.Is(s.Err, replica.ErrOutdated):
		return errors.New("the disk is full, and a rebuild needs room for a second copy: free some space")
	case n.raft.Disk().BlockedWrite() > 0:
		return errors.New("writes to the disk are blocked: check the disk")
	// A blocked read would keep the metadata applier from stopping.
	case s.ID == meta.Group && n.raft.Disk().Blocked(metaDir) != nil:
		return errors.New("a read of the metadata is blocked: check the disk, then restart the node")
	case time.Now().Before(s.NextRebuild):
		return fmt.Errorf("it was rebuilt %d times in %d hours, so the disk is probably failing: replace the disk; the next attempt is at %s",
			replica.MaxRebuilds, replica.RebuildWindow/time.Hour, s.NextRebuild.UTC().Format(time.RFC3339))
	}
	return nil
}

// canSpare returns nil if a group can do without its replica on node: it has a leader, and a majority of its voters are
// on other nodes, undamaged and in sync. Otherwise the error tells the operator what to do, which depends on how many
// replicas are damaged or down.
func (s *survey) canSpare(id meta.PartitionID, p *meta.Partition, node meta.NodeID) error {
	voters, healthy := 0, 0
	for _, r := range s.views[id].Replicas {
		if !r.Voter {
			continue
		}
		voters++
		local, _ := p.Local(r.Node)
		if r.Node != node && r.State.Current() && s.silent[r.Node] == nil && !slices.Contains(s.damaged[id], r.Node) && !p.Superseded(local) {
			healthy++
		}
	}
	damaged := len(s.damaged[id])
	state := fmt.Sprintf("%d of %d replicas %s damaged", damaged, len(p.Replicas), display.Plural(damaged, "is", "are"))
	switch {
	case healthy > voters/2:
		return nil
	case len(p.Replicas) == 1:
		return errors.New("it is the only replica: restore the topic from a backup, or delete it")
	case len(p.Replicas)-damaged > len(p.Replicas)/2:
		return errors.New("too few of the other replicas are in sync: start the nodes that are down, and the rebuild follows")
	case voters > 0 && healthy < len(p.Replicas)-damaged:
		return fmt.Errorf("%s, and the others are not in sync: start the nodes that are down", state)
	case voters > 0 && damaged >= len(p.Replicas) && id != meta.Group:
		return fmt.Errorf("%s, so there is no sound copy: if work waits for a message that none can read, "+
			"discard it with millrace jobs purge or millrace delay cancel; the leader's log names it. For other waits, see millrace cluster recover", state)
	case voters > 0:
		return fmt.Errorf("%s, and no copy is given up without a healthy majority: "+
			"check the others with millrace cluster verify, then rebuild one with millrace cluster move, naming its node in both --from and --to", state)
	}
	return fmt.Errorf("%s, so there is no quorum to rebuild from: see millrace cluster recover", state)
}

// logRebuild warns that a replica is being rebuilt, and tells the operator where its old files are kept. The files of a
// replica that is merely outdated are not kept.
func (n *Node) logRebuild(id meta.PartitionID, cause error) {
	oldCopy := replica.AsideDir(id)
	if errors.Is(cause, replica.ErrOutdated) {
		oldCopy = "not kept"
	}
	n.log.Warn("rebuilding a replica from the other nodes", "partition", n.nameOf(id), "cause", cause, "old_copy", oldCopy)
}

// rebuilt counts and logs a rebuilt replica that has caught up with its leader. Catching up copies only the log, so it
// also schedules the copying of the partition's archive.
func (n *Node) rebuilt(id meta.PartitionID) {
	if id != meta.Group {
		n.archives.compare(id)
	}
	n.rebuilds.done.Add(1)
	n.log.Info("replica rebuilt", "partition", n.nameOf(id))
}

// problem is what is wrong with one of a node's replicas.
type problem struct {
	ID   meta.PartitionID `json:"id"`
	Text string           `json:"text"`
}

// reportRebuild adds to this node's report whether a replica is being rebuilt, and what is wrong with it: its damage
// and the reason why it is not rebuilt, or a problem with its archive. The list is limited to maxProblems, but damage
// of the metadata is always included.
func (n *Node) reportRebuild(r *report, s *replica.Status) {
	n.reportArchive(r, s)
	if s.Rebuilding {
		r.Rebuilding = append(r.Rebuilding, s.ID)
	}
	if s.Err == nil || len(r.Problems) >= maxProblems && s.ID != meta.Group {
		return
	}
	text := fmt.Sprintf("%.300s", s.Err)
	if why := n.rebuilds.reasons()[s.ID]; why != "" {
		text += fmt.Sprintf("; not rebuilt because %.300s", why)
	}
	r.Problems = append(r.Problems, problem{s.ID, text})
}

// replicaOn names the replica of a group on a node.
type replicaOn struct {
	id   meta.PartitionID
	node meta.NodeID
}

// rebuildSurvey is the part of a survey that concerns rebuilds.
type rebuildSurvey struct {
	rebuilding map[replicaOn]bool
	problems   map[replicaOn]string
}

// addRebuilds records which of a node's replicas are being rebuilt, and their problems, from the node's report.
func (s *rebuildSurvey) addRebuilds(node meta.NodeID, r *report) {
	if s.rebuilding == nil {
		s.rebuilding, s.problems = map[replicaOn]bool{}, map[replicaOn]string{}
	}
	for _, id := range r.Rebuilding {
		s.rebuilding[replicaOn{id, node}] = true
	}
	for _, p := range r.Problems {
		s.problems[replicaOn{p.ID, node}] = p.Text
	}
}

// rebuildState returns the state to show for a replica, given the state that its leader sees. The leader cannot tell a
// rebuild from ordinary catching up, so the replica's own report takes precedence, unless the replica leads or is
// damaged.
func (s *rebuildSurvey) rebuildState(r replicaOn, state adminwire.State) adminwire.State {
	if s.rebuilding[r] && state != adminwire.Leader && state != adminwire.Damaged {
		return adminwire.Rebuilding
	}
	return state
}

// rebuilding counts this node's replicas, including that of the metadata, that replace a copy and have not caught up.
func (n *Node) rebuilding() (count uint64) {
	if !n.started.Load() {
		return 0
	}
	for _, g := range n.raft.Unhealthy() {
		count += bit.Of[uint64](g.Status().Rebuilding)
	}
	return count
}

// rebuildProblems returns the health report's lines about replicas on this node that are suspended, being rebuilt, or
// waiting for a rebuild. It appends the related lines about archives and about partitions that this node could not
// serve.
func (n *Node) rebuildProblems() (list []string) {
	if d, _ := n.rollback.distrusted(); d != nil {
		list = append(list, "no replica on this node takes part until its metadata is rebuilt, because "+d.Why)
	}
	if count := n.rebuilding(); count > 0 {
		list = append(list, fmt.Sprintf("%s on this node %s being rebuilt; see millrace cluster status",
			display.Count(count, "replica"), display.Plural(count, "is", "are")))
	}
	if count := len(n.rebuilds.reasons()); count > 0 {
		list = append(list, fmt.Sprintf("%s on this node cannot be rebuilt now; millrace cluster status says why", display.Count(count, "damaged replica")))
	}
	return slices.Concat(list, n.awaitedCopyProblems(), n.archiveProblems(), n.takeoverProblems())
}

// awaitedCopyProblems returns a line of the health report for each node that is down and may have the only undamaged
// copy of a partition. It looks at the partitions whose replica here cannot be rebuilt, and that no reachable node has
// undamaged.
func (n *Node) awaitedCopyProblems() (list []string) {
	awaited := map[meta.NodeID][]string{}
	for id := range n.rebuilds.reasons() {
		p := n.placementOf(id)
		nodes := meta.NodesOf(slices.Concat(p.Replicas, p.Leaving))
		sound := func(node meta.NodeID) bool {
			return node != n.self && n.net.Up(node) && !n.announced.isDamaged(node, id)
		}
		if id == meta.Group || slices.ContainsFunc(nodes, sound) {
			continue
		}
		for _, node := range nodes {
			if !n.net.Up(node) {
				awaited[node] = append(awaited[node], n.nameOf(id))
			}
		}
	}
	for node, names := range awaited {
		what := slices.Min(names)
		if len(names) > 1 {
			what += " and " + display.Count(len(names)-1, "other partition")
		}
		list = append(list, fmt.Sprintf("node %s is down and may have the only sound copy of %s, so work on damaged messages waits: "+
			"start it, or, if it is lost for good, see millrace cluster recover", n.member(node).Name(), what))
	}
	slices.Sort(list)
	return list
}
