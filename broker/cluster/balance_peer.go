package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// trialTransfers is how many leaderships of a round a node takes over first, to show that it can. It takes the rest all
// at once, because workers pause until the last transfer of a series has ended.
const trialTransfers = 4

// BalanceMode says what the cluster balances by itself. The lowest mode among the reachable nodes applies.
type BalanceMode uint8

// The modes.
const (
	BalanceOff BalanceMode = iota
	BalanceLeaders
	BalanceAll // leaders and replicas
)

// balanceRequest has one field set. The empty request asks for the node's condition.
type balanceRequest struct {
	Take    []leadership      `json:"take,omitempty"`    // from the metadata leader: ask for these leaderships
	Give    *leadership       `json:"give,omitempty"`    // to its leader: transfer it to the sender
	Keep    *meta.PartitionID `json:"keep,omitempty"`    // to its leader: an operator has chosen this node
	Inspect *meta.PartitionID `json:"inspect,omitempty"` // to a node whose replica is to move or to remain

	Measure  bool `json:"measure,omitempty"`  // asks for the node's disk and replicas
	Stopping bool `json:"stopping,omitempty"` // the sender is about to stop
}

// leadership is one term of a partition.
type leadership struct {
	ID   meta.PartitionID `json:"id"`
	Node meta.NodeID      `json:"node"`
	Term uint32           `json:"term"`
}

type balanceReply struct {
	Mode     BalanceMode        `json:"mode,omitempty"`
	Reaches  []meta.NodeID      `json:"reaches,omitempty"` // sorted, with the node itself
	Calm     time.Duration      `json:"calm,omitempty"`    // since Reaches changed
	Draining bool               `json:"draining,omitempty"`
	Full     bool               `json:"full,omitempty"` // or unfit for another reason: it takes nothing
	Free     uint64             `json:"free,omitempty"` // bytes of its disk; 0 = unknown
	Size     uint64             `json:"size,omitempty"` // likewise
	Kept     []meta.PartitionID `json:"kept,omitempty"` // leaderships that an operator has placed there
	Activity string             `json:"activity,omitempty"`

	Holds map[meta.NodeID]time.Duration `json:"holds,omitempty"` // the remaining cooldowns of the nodes that it has seen fail repeatedly

	Failed  []meta.PartitionID `json:"failed,omitempty"`  // of Take
	Stalled bool               `json:"stalled,omitempty"` // a transfer began and did not end with this node leading

	Movable bool   `json:"movable,omitempty"` // of Inspect: the replica is sound and has no archive
	Bytes   uint64 `json:"bytes,omitempty"`
	Damaged bool   `json:"damaged,omitempty"`

	Replicas []replicaBytes `json:"replicas,omitempty"` // of Measure
	Reserve  uint64         `json:"reserve,omitempty"`  // of Measure: the part of Free that messages cannot use

	FreeAtRest uint64 `json:"free_at_rest,omitempty"` // of Measure: Free plus the space that logs have preallocated
}

// balancing is the state that every node keeps for balancing, whichever node runs the balancer.
type balancing struct {
	changed signal        // the mode
	taking  chan struct{} // capacity 1: held while leaderships are on their way here

	mu        sync.Mutex
	mode      BalanceMode
	draining  bool
	disturbed time.Time // when a node last came or went
	kept      map[meta.PartitionID]kept
	failures  map[meta.NodeID]*failureHistory
	progress  balanceProgress
}

// kept is a leadership that an operator has transferred here.
type kept struct {
	term uint32
	at   time.Time
}

// SetBalance changes what this node allows to be balanced.
func (n *Node) SetBalance(mode BalanceMode) {
	n.balancing.mu.Lock()
	n.balancing.mode = mode
	n.balancing.mu.Unlock()
	n.balancing.changed.notify()
}

// prepareBalancing initializes the state that this node keeps for balancing, and registers its handlers with the
// network. It must run before the node connects to others, so that it sees every node come up.
func (n *Node) prepareBalancing() {
	b := &n.balancing
	b.taking, b.kept = make(chan struct{}, 1), map[meta.PartitionID]kept{}
	b.mu.Lock()
	b.disturbed, b.failures = time.Now(), map[meta.NodeID]*failureHistory{}
	b.mu.Unlock()
	n.SetBalance(n.options.Balance)
	n.net.Watch(n.noteReachability)
	n.net.Handle(nodeop.Balance, n.serveBalance)
}

// BeginDrain tells the balancer that this node is about to stop, so that it gets no more leaders or replicas.
func (n *Node) BeginDrain() {
	n.balancing.mu.Lock()
	defer n.balancing.mu.Unlock()
	n.balancing.draining = true
}

// stopTaking makes a stopping node accept no more leaderships from the balancer, and waits until the transfers that are
// already on their way here have ended. Handover calls it first, so that no leadership arrives after the node has given
// the others away.
func (n *Node) stopTaking(ctx context.Context) {
	n.BeginDrain()
	select {
	case n.balancing.taking <- struct{}{}:
		<-n.balancing.taking
	case <-ctx.Done():
	}
}

func (n *Node) draining() bool {
	n.balancing.mu.Lock()
	defer n.balancing.mu.Unlock()
	return n.balancing.draining
}

// askBalance sends a balanceRequest to a node, which answers it in serveBalance.
func (n *Node) askBalance(ctx context.Context, node meta.NodeID, q balanceRequest) (balanceReply, error) {
	return leadercall.Send[balanceReply](ctx, n.net.Call, node, nodeop.Balance, q)
}

// serveBalance answers a balanceRequest, according to the one field that is set. The empty request asks for this node's
// condition.
func (n *Node) serveBalance(ctx context.Context, from meta.NodeID, request []byte) (_ []byte, err error) {
	var q balanceRequest
	if json.Unmarshal(request, &q) != nil {
		return nil, errMalformed
	}
	var r balanceReply
	switch {
	case q.Take != nil:
		r, err = n.take(ctx, q.Take)
	case q.Give != nil:
		r.Stalled, err = n.give(ctx, *q.Give, from)
	case q.Stopping:
		n.noteStopping(from)
	case q.Measure:
		r = n.measure()
	case q.Keep != nil:
		n.keep(*q.Keep)
	case q.Inspect != nil:
		if g := n.raft.Group(*q.Inspect); g != nil && g.Status().Err != nil {
			r.Damaged = true
		} else if g != nil && g.Log() != nil {
			size, _ := g.Log().Size()
			archive, archived := g.Log().Archived()
			// Despite its name, Movable only says that the replica is sound and has no archive.
			r.Movable, r.Bytes = archived == 0, uint64(size+archive)
		}
	default:
		r = n.condition()
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(r)
}

// reaches returns the members that are up, sorted.
func (n *Node) reaches() (ids []meta.NodeID) {
	for _, m := range n.Nodes() {
		if n.net.Up(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// condition returns what the balancer needs to know of this node in each round.
func (n *Node) condition() balanceReply {
	b, disk := &n.balancing, n.host.Store().Stats()
	r := balanceReply{Reaches: n.reaches(), Full: !n.fit(n.self) || n.raft.GaveWay(), Free: disk.FreeBytes, Size: disk.DiskBytes}
	b.mu.Lock()
	defer b.mu.Unlock()
	n.expireKept()
	r.Mode, r.Calm, r.Draining, r.Kept, r.Activity = b.mode, time.Since(b.disturbed), b.draining, slices.Collect(maps.Keys(b.kept)), b.progress.activity
	r.Holds = b.cooldowns(time.Now())
	return r
}

// keep exempts this node's current leadership of a partition from balancing, because an operator has transferred it
// here and the balancer must not undo that. The exemption ends with the term, or after manualPin. The metadata group
// needs none, since its leader is never balanced.
func (n *Node) keep(id meta.PartitionID) {
	n.balancing.mu.Lock()
	defer n.balancing.mu.Unlock()
	n.expireKept()
	if leader, term := n.Leader(id); leader == n.self && id != meta.Group {
		n.balancing.kept[id] = kept{term, time.Now()}
	}
}

// expireKept ends the exemptions from balancing that keep has granted, if this node no longer leads in that term or
// manualPin has passed. The caller holds balancing.mu.
func (n *Node) expireKept() {
	maps.DeleteFunc(n.balancing.kept, func(id meta.PartitionID, k kept) bool {
		leader, term := n.Leader(id)
		return leader != n.self || term != k.term || time.Since(k.at) >= manualPin
	})
}

// take makes this node the leader of the listed partitions, by asking each current leader for a transfer. The receiving
// node drives the transfers, because only it knows in time that it has begun to drain. Once it has failed to take over
// a partition, it asks for no more. The reply lists the partitions that it did not get.
func (n *Node) take(ctx context.Context, list []leadership) (r balanceReply, err error) {
	select {
	case n.balancing.taking <- struct{}{}: // one request at a time
		defer func() { <-n.balancing.taking }()
	case <-ctx.Done():
		return r, ctx.Err()
	}
	var mu sync.Mutex
	takeOne := func(l leadership) {
		mu.Lock()
		stalled := r.Stalled
		mu.Unlock()
		taken := false
		// Ask for the transfer only if the replica is sound, this node is able to lead, and no earlier transfer has
		// stalled.
		if g := n.raft.Group(l.ID); g != nil && g.Status().Err == nil && !n.draining() && n.fit(n.self) && !stalled {
			if reply, err := n.askBalance(ctx, l.Node, balanceRequest{Give: &l}); err == nil {
				taken = !reply.Stalled && n.leaders.awaitThat(ctx, l.ID, func(leader meta.NodeID) bool { return leader == n.self })
				stalled = !taken
			}
		}
		mu.Lock()
		defer mu.Unlock()
		if !taken {
			r.Failed, r.Stalled = append(r.Failed, l.ID), r.Stalled || stalled
		}
	}
	// A few transfers go first, so that a node that cannot take over interrupts only a few partitions.
	trial := min(len(list), trialTransfers)
	concurrent.Each(list[:trial], trialTransfers, takeOne)
	concurrent.Each(list[trial:], transfersPerRound, takeOne)
	return r, nil
}

// give transfers the leadership l to the voter on node to, if this node still leads in that term. It first waits
// briefly for that voter to have everything that is committed, and refuses a voter that is behind. stalled reports that
// the transfer began but the voter did not take over.
func (n *Node) give(ctx context.Context, l leadership, to meta.NodeID) (stalled bool, err error) {
	g := n.raft.Group(l.ID)
	if g == nil {
		return false, clusterapi.ErrNotLeader
	}
	commit := g.Status().Commit
	for attempt := 1; ; attempt++ {
		s := g.Status()
		if !s.Serving || s.Term != l.Term {
			return false, clusterapi.ErrNotLeader
		}
		if slices.ContainsFunc(s.Members, func(m replica.Member) bool {
			return m.Node == to && m.Reachable && !m.Learner && !m.Copying && m.Match >= commit
		}) {
			break
		}
		if attempt == 10 || concurrent.Sleep(ctx, n.options.ElectionTimeout/50) != nil {
			return false, &protocol.Error{Code: protocol.Throttled, Detail: "the replica is not in sync"}
		}
	}
	if err = g.Transfer(ctx, to); errors.Is(err, protocol.NoQuorum) {
		n.log.Warn("balancing: a transfer of leadership failed", "group", l.ID.String(), "error", err)
		return true, nil
	}
	return false, err
}
