package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// A replica's archive may hold segments that no other replica has. This file makes a move wait until the replicas that
// stay have copied the archives of those that leave.

// archivePatience is how many election timeouts a node has to answer an archiveRequest.
const archivePatience = 30

// archiveRequest asks a node how much its replica lacks of the archive on the node From.
type archiveRequest struct {
	ID      meta.PartitionID `json:"id"`
	Replica uint64           `json:"replica"`
	From    meta.NodeID      `json:"from"`
}

type archiveReply struct {
	Lacks   int64  `json:"lacks,omitempty"`   // bytes
	Failure string `json:"failure,omitempty"` // of the last attempt to copy them
}

// archiveWait is why a move does not drop a replica yet. The zero value means that it may.
type archiveWait struct {
	text    string
	blocked bool // it needs an operator
}

// serveArchive answers an archiveRequest from the leader of a move. If this node lacks anything, it also schedules the
// copy, so that a later request finds the archive complete.
func (n *Node) serveArchive(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	var q archiveRequest
	if json.Unmarshal(request, &q) != nil {
		return nil, errMalformed
	}
	g := n.raft.Group(q.ID)
	if g == nil || g.Status().Self != q.Replica {
		return nil, &protocol.Error{Code: protocol.UnknownPartition, Detail: "its node has not opened it"}
	}
	lacks, err := g.ArchiveLack(ctx, q.From)
	if err != nil {
		return nil, err
	}
	r := archiveReply{Lacks: lacks}
	if lacks > 0 {
		n.archives.compare(q.ID)
		if err := n.archives.failure(q.ID); err != nil {
			r.Failure = err.Error()
		}
	}
	return json.Marshal(r)
}

// handOverArchives keeps a move from losing archived segments that only a leaving replica has. It adds the job's new
// replicas to the group, and returns once the voters that stay have copied the archives of the voters that leave. The
// caller then removes the leaving voters.
//
// New replicas copy the archives as learners, so that no commit depends on them meanwhile. They are asked again after
// their promotion, because a snapshot may have left them another gap.
func (n *Node) handOverArchives(ctx context.Context, j *job) error {
	var voters []meta.Replica
	var leaving []meta.NodeID
	for _, m := range j.group.Status().Members {
		if m.Learner {
			continue
		}
		if voters = append(voters, m.Replica); !slices.Contains(j.voters, m.Replica) {
			leaving = append(leaving, m.Node)
		}
	}
	// There is nothing to hand over for the metadata group, or if no voter leaves. A renewed replica adopts the archive
	// of the old one by itself.
	if j.id == meta.Group || j.renewals || len(leaving) == 0 {
		return nil
	}
	defer n.archives.setWait(j.id, archiveWait{})
	joining := slices.DeleteFunc(slices.Clone(j.voters), func(r meta.Replica) bool { return slices.Contains(voters, r) })
	if err := j.group.Reconfigure(ctx, voters, joining); err != nil {
		return err
	}
	if _, err := n.awaitArchives(ctx, j, leaving); err != nil {
		return err
	}
	if err := j.group.Reconfigure(ctx, slices.Concat(voters, joining), nil); err != nil {
		return err
	}
	absent, err := n.awaitArchives(ctx, j, leaving)
	if err != nil || !n.archiving(j.id) {
		return err
	}
	for _, node := range absent {
		n.log.Warn("dropping a replica that is down or damaged; archived segments that only it has are lost", "partition", n.nameOf(j.id), "node", n.member(node).Name())
	}
	return nil
}

// awaitArchives polls until the voters that a job keeps have the archives on the leaving nodes, and records meanwhile
// why the move waits. It does not wait for a leaving replica that cannot be read, or a dead node could never be
// removed. It returns the nodes of those replicas.
func (n *Node) awaitArchives(ctx context.Context, j *job, leaving []meta.NodeID) (absent []meta.NodeID, err error) {
	for {
		var wait archiveWait
		absent = nil
		for _, node := range leaving {
			r, err := n.inspect(ctx, j.id, node)
			// answers means that the node's replica still responds to this leader, so it can be read even if it is
			// damaged. unopened means that its node reports nothing about it. A sound replica that is not Movable has
			// an archive.
			answers := slices.ContainsFunc(j.group.Status().Members, func(m replica.Member) bool { return m.Node == node && m.Reachable })
			unopened := err == nil && !r.Damaged && !r.Movable && r.Bytes == 0
			switch {
			case !n.net.Up(node), r.Damaged && !answers, unopened && !n.archiving(j.id):
				absent = append(absent, node)
			case err != nil:
				wait.text = fmt.Sprintf("node %s has not described its archive: %v", n.member(node).Name(), err)
			case unopened:
				wait = archiveWait{fmt.Sprintf("node %s has not opened its replica: correct the error in its log, or stop the node to give up its archive", n.member(node).Name()), true}
			case !r.Movable && wait.text == "":
				wait = n.archiveCopied(ctx, j, node)
			}
		}
		if wait.text == "" {
			return absent, ctx.Err()
		}
		if before := n.archives.setWait(j.id, wait); wait.blocked && !before.blocked {
			n.log.Warn("a change of replicas waits", "partition", n.nameOf(j.id), "reason", wait.text)
		}
		if concurrent.Sleep(ctx, n.options.ElectionTimeout) != nil {
			return nil, ctx.Err()
		}
	}
}

// archiveCopied asks each reachable voter that a job keeps whether it has the whole archive of the node from. It
// returns the reason to wait, preferring one that needs an operator, or the zero value if all have it.
func (n *Node) archiveCopied(ctx context.Context, j *job, from meta.NodeID) archiveWait {
	up := slices.DeleteFunc(slices.Clone(j.voters), func(r meta.Replica) bool { return !n.net.Up(r.Node) })
	if len(up) == 0 {
		return archiveWait{"the nodes that are to get the archive are down", true}
	}
	ctx, cancel := context.WithTimeout(ctx, archivePatience*n.options.ElectionTimeout)
	defer cancel()
	var wait archiveWait
	for _, to := range up {
		r, err := leadercall.Send[archiveReply](ctx, n.net.Call, to.Node, nodeop.Archive, archiveRequest{j.id, to.ID, from})
		switch name := n.member(to.Node).Name(); {
		// Keep an earlier reason that needs an operator.
		case wait.blocked:
		case err != nil:
			wait.text = fmt.Sprintf("node %s has not compared its archive yet: %v", name, err)
		case r.Failure != "":
			wait = archiveWait{fmt.Sprintf("node %s cannot copy the archive %s", name, r.Failure), true}
		case r.Lacks > 0:
			wait.text = fmt.Sprintf("node %s has yet to copy %s of the archive", name, display.Count(r.Lacks, "byte"))
		}
	}
	return wait
}

// setWait records why a move waits, and returns the previous reason.
func (a *archives) setWait(id meta.PartitionID, w archiveWait) (before archiveWait) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waits == nil {
		a.waits = map[meta.PartitionID]archiveWait{}
	}
	before, a.waits[id] = a.waits[id], w
	if w.text == "" {
		delete(a.waits, id)
	}
	return before
}

// inspect asks a node how large its replica of a partition is, and whether the replica is damaged or has an archive. It
// waits for at most one election timeout.
func (n *Node) inspect(ctx context.Context, id meta.PartitionID, node meta.NodeID) (balanceReply, error) {
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
	defer cancel()
	return n.askBalance(ctx, node, balanceRequest{Inspect: &id})
}

// archiving reports whether a partition's topic has the setting archive.
func (n *Node) archiving(id meta.PartitionID) (on bool) {
	n.read(func(s *meta.State) {
		if t := s.TopicByID(id.Topic); t != nil {
			value, _ := t.Settings.Get(protocol.SettingArchive)
			on = value != 0
		}
	})
	return on
}
