package replica

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
)

// transferTicks bounds each phase of a transfer.
const transferTicks = 2 * electionTicks

// transfer is a planned change of leader. It has three phases: the target catches up while appends go on; the Writer
// refuses and what it took commits; the target campaigns.
type transfer struct {
	to       meta.Replica
	term     uint32
	index    uint64 // that the target must have before the Writer refuses
	deadline uint64 // tick
	draining bool
	asked    bool
	result   chan<- error // nil = no caller waits
}

// Transfer hands leadership to the voter on a node, or with 0 to the reachable voter that is furthest ahead, if
// possible on a fit node. Everything that the Writer accepted commits first. It returns when the new leader is known.
//
// Errors: protocol.NotLeader; protocol.BadRequest if the node has no voter; protocol.NoQuorum if no target is reachable
// or it did not take over in time; protocol.Throttled during another transfer.
func (g *Group) Transfer(ctx context.Context, to meta.NodeID) error {
	return g.call(ctx, func(result chan<- error) {
		if g.lead != nil && to == g.n.cfg.Self {
			result <- nil
		} else if err := g.beginTransfer(to, g.state.Members.Voters, result); err != nil {
			result <- err
		}
	})
}

// beginTransfer chooses the next leader among candidates and starts a transfer, which advanceTransfer carries out. The
// target is the candidate on node to or, if to is 0, the best one that answers. result, if not nil, gets the outcome of
// a transfer that has started.
func (g *Group) beginTransfer(to meta.NodeID, candidates []meta.Replica, result chan<- error) error {
	if g.lead == nil {
		return clusterapi.ErrNotLeader
	}
	if g.transfer != nil {
		return &protocol.Error{Code: protocol.Throttled, Detail: "another transfer of the partition is in progress"}
	}
	g.updateFollowers()
	var best *follower
	var target meta.Replica
	found := to == 0
	for i := range candidates {
		// The search starts at a different candidate for each partition, which spreads ties over the nodes.
		r := candidates[(i+int(g.cfg.ID.Partition))%len(candidates)]
		f := g.lead.follower(r.ID)
		if r.ID == g.self || f == nil || to != 0 && r.Node != to {
			continue
		}
		found = true
		if g.responsive(f) && (best == nil || g.succeedsBetter(f, best)) {
			best, target = f, r
		}
	}
	switch {
	case !found:
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("node %s has no voting replica of the partition", g.n.cfg.NodeName(to))}
	case best == nil:
		return &protocol.Error{Code: protocol.NoQuorum, Detail: "no replica that could take over is reachable"}
	}
	g.wake()
	g.transfer = &transfer{to: target, term: g.lead.term, index: g.applied, deadline: g.n.now.Load() + transferTicks, result: result}
	return nil
}

// succeedsBetter reports whether a would be a better next leader than b. A fit node comes first, and then the longer
// log.
func (g *Group) succeedsBetter(a, b *follower) bool {
	if fit := g.n.Unfit(g.nodeOf(a.id)) == 0; fit != (g.n.Unfit(g.nodeOf(b.id)) == 0) {
		return fit
	}
	return a.match > b.match
}

// advanceTransfer moves a transfer to its next phase when the current one is complete. It ends the transfer when the
// target leads, another replica has won, or a phase has timed out.
func (g *Group) advanceTransfer() {
	t, l, now := g.transfer, g.lead, g.n.now.Load()
	if t == nil {
		return
	}
	finish := func(err error) {
		g.transfer = nil
		if t.result != nil {
			t.result <- err
		}
	}
	fail := func(why string) {
		// If the target was asked to campaign, it may have led and given up unnoticed. An early retry would interrupt
		// clients again, so leaveAt is brought forward only if it was not asked.
		if !t.asked {
			g.timing.leaveAt = now + transferTicks
		}
		finish(&protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("node %s %s", g.n.cfg.NodeName(t.to.Node), why)})
	}
	switch {
	case g.leader == t.to.ID:
		finish(nil)
	case g.leader != 0 && g.state.Term != t.term:
		fail("lost the election to another node")
	case now >= t.deadline && !t.draining:
		fail("did not catch up in time")
	case now >= t.deadline || l != nil && !g.n.reachable(t.to.Node):
		fail("did not take over in time")
		if l != nil && t.draining { // the Writer stays closed, so a new term is needed
			g.restart(nil)
		}
	case l == nil || t.asked: // wait for the election
	case !t.draining: // phase 1: the target catches up
		if f := l.follower(t.to.ID); f != nil && f.match >= t.index && g.established() {
			t.draining, t.deadline = true, now+transferTicks
			l.writer.refusing.Store(true)
			g.poll()
		}
	case !g.finishAppends(): // phase 2: wait for the last append
	case g.lead != l: // proposing it has ended the leadership
	case g.applied == g.log.Written().Index: // everything is committed, so phase 3 begins
		if f := l.follower(t.to.ID); f != nil && f.match == g.applied {
			t.asked = true
			// Send a heartbeat first, because the target may not know yet that its promotion to a voter is committed.
			g.sendHeartbeat(f)
			g.raft.TransferLeader(t.to.ID)
			g.ready(nil)
		}
	}
}
