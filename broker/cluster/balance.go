package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// The times of balancing, in election timeouts.
const (
	idleRound    = 5   // between rounds; 1 while there is work
	leaderCalm   = 20  // without a node coming or going, before leaders move
	replicaCalm  = 60  // likewise for replicas
	leaderTenure = 10  // for which a new leader keeps its partition
	diskWatch    = 50  // for which the disks are measured before replicas move for disk space
	diskPeriod   = 300 // see diskHistory
	refusalPause = 60  // before a partition is tried again
	stallPause   = 300 // for which a node gets nothing after it failed to take over
	takePatience = 15  // for the transfers of one round
)

const (
	transfersPerRound = 32
	automaticMoves    = 4 // no move is started while this many partitions move, for whatever reason

	manualPause = 10 * time.Minute // no replica moves after an operator's move or cancellation
	manualPin   = 24 * time.Hour   // for which a leader or replica that an operator has placed is not moved
)

// balanceProgress is what the balancer shows to operators.
type balanceProgress struct {
	activity                      string // empty unless this node leads the metadata group
	leadersUneven, replicasUneven bool
	transfers, moves              uint64
}

// balancer evens out leaders and replicas while this node leads the metadata group. It stores nothing: each round plans
// from the present state.
//
// Ownership: the goroutine of Node.balance.
type balancer struct {
	*Node
	progress balanceProgress
	tenure   map[meta.PartitionID]observed
	unfit    map[meta.PartitionID]stay
	stalled  map[meta.NodeID]time.Time // nodes that get nothing until then

	disks      diskHistory
	lastMoving time.Time // the last round in which a partition was moving
}

// stay is why a partition's replica does not move for a while.
type stay struct {
	until    time.Time
	why      string // for the status
	forSpace bool   // it does not move for disk space either
}

// observed is a leadership as the balancer has seen it.
type observed struct {
	leadership
	until time.Time // it stays until then
}

// balance is the balancer's loop, which runs on every node until it is closed. Only the metadata leader runs rounds,
// more often while there is work. After each round the loop publishes what the balancer is doing, for status and
// metrics. It sets no timer while balancing is off.
func (n *Node) balance() {
	b := &balancer{Node: n, unfit: map[meta.PartitionID]stay{}, stalled: map[meta.NodeID]time.Time{}}
	for {
		changed := n.balancing.changed.next()
		n.balancing.mu.Lock()
		mode := n.balancing.mode
		n.balancing.mu.Unlock()
		before, wait := b.progress.activity, idleRound
		b.progress.activity, b.progress.leadersUneven, b.progress.replicasUneven = "", false, false
		if mode == BalanceOff || !n.Coordinates() {
			// What was observed of the leaders and disks would be stale when balancing resumes.
			b.tenure, b.disks = nil, diskHistory{}
		} else if b.round() {
			wait = 1 // in election timeouts
		}
		if now := b.progress.activity; now != before && now != "" {
			n.log.Info("balancing: " + now)
		}
		n.balancing.mu.Lock()
		n.balancing.progress = b.progress
		n.balancing.mu.Unlock()
		var next <-chan time.Time
		if mode != BalanceOff {
			next = time.After(b.timeouts(wait))
		}
		select {
		case <-next:
		case <-changed:
		case <-n.life.Done():
			return
		}
	}
}

// timeouts returns count election timeouts as a duration. All the times of balancing are given in that unit.
func (b *balancer) timeouts(count int) time.Duration {
	return time.Duration(count) * b.options.ElectionTimeout
}

// conditions is what the reachable nodes have reported in one round of balancing.
type conditions struct {
	all, up   []meta.Node
	mode      BalanceMode
	calm      time.Duration                   // the shortest time for which any node has seen no other come or go
	pause     string                          // why nothing may move
	closed    []meta.NodeID                   // nodes that must get no leaders or replicas
	kept      map[meta.PartitionID]bool       // leaderships that an operator has placed
	free      map[meta.NodeID]uint64          // bytes of disk space
	size      map[meta.NodeID]uint64          // likewise; 0 = unknown
	cooldowns map[meta.NodeID][]time.Duration // of each node, as each other node reports it
}

// poll asks every reachable node for its condition, and combines the answers into the limits of this round of
// balancing. A node that is draining, does not answer or sees other nodes than this one pauses all balancing, because
// moving leaders would then follow the fault. A node that is unfit, is being removed or has recently failed is only
// closed, which means that it gets nothing new.
func (b *balancer) poll() *conditions {
	ctx, cancel := context.WithTimeout(b.life, b.timeouts(leaderPatience))
	defer cancel()
	reaches := b.reaches()
	c := &conditions{all: b.Nodes(), mode: BalanceAll, calm: b.timeouts(replicaCalm), kept: map[meta.PartitionID]bool{}, free: map[meta.NodeID]uint64{}}
	c.cooldowns, c.size = map[meta.NodeID][]time.Duration{}, map[meta.NodeID]uint64{}
	c.up = slices.DeleteFunc(slices.Clone(c.all), func(m meta.Node) bool { return !slices.Contains(reaches, m.ID) })
	var mu sync.Mutex
	concurrent.Each(c.up, len(c.up), func(m meta.Node) {
		r, err := b.askBalance(ctx, m.ID, balanceRequest{})
		mu.Lock()
		defer mu.Unlock()
		// Of several reasons to pause, keep the greatest text, so that every round reports the same one.
		pause := func(why string) { c.pause = max(c.pause, "node "+m.Name()+" "+why) }
		switch {
		case err != nil:
			pause("does not answer")
			return
		case r.Draining:
			pause("is draining")
		case !slices.Equal(r.Reaches, reaches):
			pause("does not reach the same nodes as the metadata leader")
		}
		// The most restrictive node decides the mode. calm is the time since any node last saw another come or go.
		c.mode, c.calm, c.free[m.ID] = min(c.mode, r.Mode), min(c.calm, r.Calm), r.Free
		c.size[m.ID] = r.Size
		if r.Full || m.Removing || time.Now().Before(b.stalled[m.ID]) {
			c.closed = append(c.closed, m.ID)
		}
		for _, id := range r.Kept {
			c.kept[id] = true
		}
		for node, left := range r.Holds {
			c.cooldowns[node] = append(c.cooldowns[node], left)
		}
	})
	for _, m := range c.up {
		if c.cooldown(m.ID) > 0 {
			c.closed = append(c.closed, m.ID)
		}
	}
	return c
}

// round is one turn of the balancer: it polls the nodes, transfers leaderships, and starts moves of replicas, as far as
// the balance mode allows. It records what it did for the status, and reports whether more work is likely to follow
// soon.
func (b *balancer) round() (busy bool) {
	now := time.Now()
	maps.DeleteFunc(b.unfit, func(_ meta.PartitionID, s stay) bool { return !now.Before(s.until) })
	maps.DeleteFunc(b.stalled, func(_ meta.NodeID, until time.Time) bool { return !now.Before(until) })
	topics := b.topics()
	b.observe(topics, now) // before the poll, which then has every transfer by an operator that the plan could undo
	c := b.poll()
	if c.mode == BalanceOff {
		b.progress.activity = "off"
		return false
	}
	leaders, transferring := b.balanceLeaders(c, topics, now)
	replicas, moving := "not balanced, because cluster.balance is leaders", false
	if c.mode == BalanceAll {
		replicas, moving = b.balanceReplicas(c, topics, now)
	}
	b.progress.activity = "leaders " + leaders + "; replicas " + replicas
	return transferring || moving
}

// observe records the current leader and term of every partition. A leadership that is new since the last round is
// protected from transfers for leaderTenure, so that a partition does not change leaders twice in quick succession.
func (b *balancer) observe(topics []*meta.Topic, now time.Time) {
	old := b.tenure
	b.tenure = make(map[meta.PartitionID]observed, len(old))
	for _, p := range partitionsOf(topics...) {
		l := leadership{ID: p.id()}
		l.Node, l.Term = b.Leader(l.ID)
		o := old[l.ID]
		if o.leadership != l {
			o = observed{l, now.Add(b.timeouts(leaderTenure))}
		}
		b.tenure[l.ID] = o
	}
}

// reasonToWait returns why nothing may move yet, or "". calm is for how many election timeouts no node must have come
// or gone.
func (b *balancer) reasonToWait(c *conditions, calm int) string {
	switch {
	case c.pause != "":
		return "wait, because " + c.pause
	case c.calm < b.timeouts(calm):
		return fmt.Sprintf("wait until no node has come or gone for %s", b.timeouts(calm))
	}
	return ""
}

// balanceLeaders plans up to transfersPerRound transfers that even out the leaders, and asks each target node to take
// its share. A node or partition whose transfer fails is left alone for a while. It returns the text for the status,
// and whether transfers were attempted.
func (b *balancer) balanceLeaders(c *conditions, topics []*meta.Topic, now time.Time) (activity string, busy bool) {
	// tenure has each partition's observed leader, and the time until which that leader is left alone. c.kept has the
	// leaderships that an operator has placed.
	leader := func(id meta.PartitionID) meta.NodeID { return b.tenure[id].Node }
	// This first plan ignores temporary obstacles, and only finds out whether the leaders are uneven.
	plan := meta.Balance{Nodes: c.up, Topics: topics, Limit: 1, Held: func(id meta.PartitionID) bool { return c.kept[id] }}
	if b.progress.leadersUneven = len(plan.PlanLeaders(leader)) > 0; !b.progress.leadersUneven {
		if len(c.kept) > 0 {
			return fmt.Sprintf("are even, apart from %d that an operator has placed", len(c.kept)), false
		}
		return "are even", false
	}
	if why := b.reasonToWait(c, leaderCalm); why != "" {
		return why, false
	}
	plan.Limit, plan.Closed = transfersPerRound, c.closed
	plan.Held = func(id meta.PartitionID) bool { return c.kept[id] || now.Before(b.tenure[id].until) }
	byNode := map[meta.NodeID][]leadership{}
	for _, s := range plan.PlanLeaders(leader) {
		byNode[s.To] = append(byNode[s.To], b.tenure[s.PartitionID].leadership)
	}
	if len(byNode) == 0 {
		return "wait for " + b.obstacles(c, "new leaders to settle or replicas to catch up"), false
	}
	ctx, cancel := context.WithTimeout(b.life, b.timeouts(takePatience))
	defer cancel()
	var mu sync.Mutex
	concurrent.Each(slices.Collect(maps.Keys(byNode)), len(byNode), func(node meta.NodeID) {
		r, err := b.askBalance(ctx, node, balanceRequest{Take: byNode[node]})
		mu.Lock()
		defer mu.Unlock()
		if (err != nil || r.Stalled) && b.net.Up(node) {
			b.stalled[node] = time.Now().Add(b.timeouts(stallPause))
		}
		for _, id := range r.Failed {
			b.tenure[id] = observed{b.tenure[id].leadership, time.Now().Add(b.timeouts(refusalPause))}
		}
		if taken := len(byNode[node]) - len(r.Failed); err == nil && taken > 0 {
			b.progress.transfers += uint64(taken)
			b.log.Info("balancing: leaders transferred", "partitions", taken, "to", b.member(node).Name())
		}
	})
	return "are being transferred", true
}

// obstacles describes, for the status, the nodes that must get no leaders or replicas. If there are none, it returns
// otherwise.
func (b *balancer) obstacles(c *conditions, otherwise string) string {
	var reasons, unfit []string
	for _, m := range c.up {
		if left := c.cooldown(m.ID); left > 0 {
			minutes := display.Count(int(math.Ceil(left.Minutes())), "more minute")
			reasons = append(reasons, m.Name()+" (failed repeatedly, and must stay up for "+minutes+")")
		} else if slices.Contains(c.closed, m.ID) {
			unfit = append(unfit, m.Name())
		}
	}
	if len(unfit) > 0 {
		reasons = append(reasons, strings.Join(unfit, ", ")+" (disk full or failing, clock wrong, being removed, or recently failed to take over)")
	}
	return cmp.Or(strings.Join(reasons, " and "), otherwise)
}

// balanceReplicas starts moves that relieve full disks or else even out the replicas, and corrects the choice of the metadata group's voters.
// Moves copy data, so it waits until all nodes are up and stable, stays out of an operator's way, and keeps at most
// automaticMoves in progress. It returns the text for the status, and whether more moves may follow soon.
func (b *balancer) balanceReplicas(c *conditions, topics []*meta.Topic, now time.Time) (activity string, busy bool) {
	// manual is the time of an operator's latest move or cancellation. regroup means that the metadata group needs
	// other voters.
	placements, moving, manual := map[meta.PartitionID]*meta.Partition{}, 0, time.Time{}
	var voters meta.Move
	var regroup bool
	b.read(func(s *meta.State) { voters, regroup = s.PlanVoters() })
	for _, p := range partitionsOf(topics...) {
		placements[p.id()] = p.placement()
		if p.placement().Moving() {
			moving++
		}
		if at := time.Unix(0, p.placement().Manual); at.After(manual) {
			manual = at
		}
	}
	if slices.ContainsFunc(c.all, func(m meta.Node) bool { return m.Removing }) {
		return "wait, because a node is being removed", false
	}
	// A plan of one move is enough to find out whether the replicas are uneven. Held partitions stay where they are: an
	// operator has placed them, or they were recently found unfit to move.
	placed := func(id meta.PartitionID) bool {
		return c.kept[id] || b.clock.time().Sub(time.Unix(0, placements[id].Manual)) < manualPin
	}
	plan := meta.Balance{Nodes: c.all, Topics: topics, Limit: 1, Held: func(id meta.PartitionID) bool { return placed(id) || now.Before(b.unfit[id].until) }}
	countsUneven := len(plan.PlanReplicas()) > 0
	if moving > 0 {
		b.lastMoving = now
	}
	var err error
	if plan.Disks, err = b.steadyDisks(c, countsUneven || moving > 0 || c.anyDiskFills(), now); err != nil {
		return "wait, because " + err.Error(), false
	}
	unevenIgnoringDisks := countsUneven
	if plan.Disks != nil {
		countsUneven = len(plan.PlanReplicas()) > 0
	}
	// Relief, which frees a full disk, may move a replica that was found too large to move merely to even out the counts.
	reliefPlan := plan
	reliefPlan.Held = func(id meta.PartitionID) bool { return placed(id) || b.unfit[id].forSpace }
	relieving, full := reliefPlan.PlanRelief()
	b.progress.replicasUneven = regroup || countsUneven || len(relieving) > 0
	switch why := b.reasonToWait(c, replicaCalm); {
	case !b.progress.replicasUneven && moving > 0:
		return "are moving", false
	case !b.progress.replicasUneven && len(full) > 0:
		return "stay, although the disk of " + b.member(full[0]).Name() + " is much fuller than the others, because none of its replicas can move to an emptier one", false
	case !b.progress.replicasUneven && unevenIgnoringDisks:
		return "stay uneven in number, because the nodes with fewer have too little disk space for more", false
	case !b.progress.replicasUneven && len(b.unfit) > 0:
		plan.Held = placed
		return "are even" + b.exception(plan.PlanReplicas()), false
	case !b.progress.replicasUneven:
		return "are even", false
	// Check the reachable nodes again, because the transfers of this round took time.
	case len(c.up) < len(c.all) || len(b.reaches()) < len(c.all):
		return "wait, because a node is down", false
	case why != "":
		return why, false
	case b.clock.time().Sub(manual) < manualPause:
		return "wait until " + manual.Add(manualPause).UTC().Format(time.RFC3339) + ", because an operator has started or cancelled a move", false
	case moving >= automaticMoves:
		return "are moving", true
	}
	// Nothing speaks against moving, so plan the moves and propose them.
	ctx, cancel := context.WithTimeout(b.life, b.timeouts(takePatience))
	defer cancel()
	plan.Limit, plan.Closed = automaticMoves-moving, c.closed
	reliefPlan.Limit, reliefPlan.Closed = plan.Limit, plan.Closed
	shifts, _ := reliefPlan.PlanRelief()
	forSpace := len(shifts) > 0
	if forSpace && !b.disks.covers(b.timeouts(diskWatch), now) {
		return "wait until the disks have been measured for " + b.timeouts(diskWatch).String(), false
	}
	if !forSpace {
		shifts = plan.PlanReplicas()
	}
	if len(shifts) == 0 && !regroup {
		return "wait for " + b.obstacles(c, "moves in progress"), false
	}
	var moves []meta.Move
	room := b.askRoom(ctx)
	for _, s := range shifts {
		move := placements[s.PartitionID].MoveOf(s)
		if why := b.reasonToStay(ctx, c, room, s, forSpace); why != "" {
			b.unfit[s.PartitionID] = stay{until: now.Add(manualPause), why: why, forSpace: forSpace}
			return "are moving", true // the other shifts may depend on this one, so the next round plans again
		}
		room.Take(s.To, s.PartitionID)
		moves = append(moves, move)
	}
	if regroup {
		moves = append(moves, voters)
	}
	if err := b.Propose(ctx, meta.Command{Reassign: moves}); err != nil {
		return "wait, because their moves were refused: " + protocol.AsError(err).Detail, false
	}
	b.lastMoving = now
	b.progress.moves += uint64(len(moves))
	for _, s := range shifts {
		t := topics[slices.IndexFunc(topics, func(t *meta.Topic) bool { return t.ID == s.Topic })]
		b.log.Info("balancing: moving a replica", "partition", topicPartition{t, s.Partition}.String(), "from", b.member(s.From).Name(), "to", b.member(s.To).Name(), "for_disk_space", forSpace)
	}
	return "are moving", true
}

// exception returns a clause for the status that names the first of the shifts (planned moves) that cannot be made, and
// why. It returns "" if there is none.
func (b *balancer) exception(shifts []meta.Shift) string {
	for _, s := range shifts {
		if why := b.unfit[s.PartitionID].why; why != "" {
			return ", apart from a replica of " + b.nameOf(s.PartitionID) + " that " + why
		}
	}
	return ""
}

// reasonToStay returns why the balancer may not move a replica, or "". It must be undamaged, and fit into the room that
// the other moves leave at its destination. Unless it moves for disk space, it may also take only a quarter of the free
// space there. A free space of 0 means unknown, and does not prevent the move.
func (b *balancer) reasonToStay(ctx context.Context, c *conditions, room *meta.Room, s meta.Shift,
	forSpace bool) string {
	r, err := b.askBalance(ctx, s.From, balanceRequest{Inspect: &s.PartitionID})
	exceedsShare := !forSpace && c.free[s.To] != 0 && r.Bytes > c.free[s.To]/automaticMoves
	switch {
	case err != nil:
		return "could not be inspected"
	case r.Damaged:
		return "is damaged"
	case exceedsShare || !room.Fits(s.To, s.PartitionID):
		return "is too large for the free space of " + b.member(s.To).Name()
	}
	return ""
}

// balanceActivity returns the line about balancing for the cluster's status. Only the metadata leader runs the
// balancer, so it asks that node. It returns "" if there is no leader or no answer.
func (n *Node) balanceActivity(ctx context.Context) string {
	leader, _ := n.Leader(meta.Group)
	if leader == 0 {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
	defer cancel()
	r, err := n.askBalance(ctx, leader, balanceRequest{})
	if err == nil && r.Mode == BalanceOff {
		return "off"
	}
	return r.Activity
}

// balanceStats returns the metrics of this node's balancer, as of its last round.
func (n *Node) balanceStats() []protocol.Stat {
	n.balancing.mu.Lock()
	defer n.balancing.mu.Unlock()
	p := n.balancing.progress
	return []protocol.Stat{
		{Name: "cluster_leaders_uneven", Value: bit.Of[uint64](p.leadersUneven)},
		{Name: "cluster_replicas_uneven", Value: bit.Of[uint64](p.replicasUneven)},
		{Name: "cluster_balance_transfers", Value: p.transfers},
		{Name: "cluster_balance_moves", Value: p.moves},
	}
}
