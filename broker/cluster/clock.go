package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

const (
	// clockInterval is the pause between comparisons.
	clockInterval = time.Second
	// clockRoundTrip is the longest round trip of a comparison, and so bounds its error.
	clockRoundTrip = time.Second
	// clockSampleLife is how long the last sample counts for a node that is reachable but answers too slowly.
	clockSampleLife = 10 * time.Second
	// clockStartWait is how long after its start a node waits for absent nodes before it serves without their clocks.
	clockStartWait = 2 * time.Second
	// clockGrace is how long nothing is removed by age after the node's time was set back. By then, any work that read
	// the earlier time has checked Unconfirmed.
	clockGrace = 5 * time.Second
)

// clockReport is the reply to nodeop.Clock. Times are ns since 1970.
type clockReport struct {
	Wall     int64           `json:"wall"`
	Kept     int64           `json:"kept"` // the time that the node uses
	Anchored bool            `json:"anchored,omitempty"`
	Verdict  adminwire.Clock `json:"verdict"`
}

// peerClock is the result of asking a node that was reachable.
type peerClock struct {
	sample  clockSample
	at      time.Duration   // monotonic time of the sample
	verdict adminwire.Clock // ClockUnknown if there is no sample
}

// comparison is the result of one round. It is immutable.
type comparison struct {
	clockVerdict
	peers         map[meta.NodeID]peerClock
	confirmedFrom time.Duration // monotonic time from which an agreed clock counts as confirmed
	ready         bool          // every node has been asked, or clockStartWait has passed
}

// clock is the time that the broker uses on a cluster node. A wrong wall clock would expire leases or delete messages
// early, so the node compares its clock with the others, and uses the majority's time if its own is off. It implements
// clusterapi.Clock. Only Node.compareClocks changes it.
type clock struct {
	wall, elapsed func() int64 // set by Node.Clock

	last     atomic.Pointer[comparison]
	compared signal
	due      chan struct{} // capacity 1: a node went up or down
}

// Clock implements clusterapi.Cluster. The broker passes its wall clock and its monotonic clock, and gets the clock
// that is checked against the other nodes. That clock starts as unconfirmed. If elapsed is nil, the wall clock serves
// as both.
func (n *Node) Clock(wall, elapsed func() int64) clusterapi.Clock {
	c := &n.clock
	c.wall, c.elapsed = wall, elapsed
	if elapsed == nil {
		c.elapsed = wall
	}
	c.due = make(chan struct{}, 1)
	own, _ := c.read()
	c.last.Store(&comparison{clockVerdict: firstClockVerdict(own)})
	return c
}

// read returns the monotonic time, and the wall clock's offset from it. Clocks are compared by such offsets, because an
// offset stays constant as time passes and changes only when the clock is set.
func (c *clock) read() (own clockOffset, elapsed time.Duration) {
	wall := time.Duration(c.wall())
	elapsed = time.Duration(c.elapsed())
	return wall - elapsed, elapsed
}

// timeAt returns the current time. That is the wall clock, unless the clock is judged wrong or is far from the given
// offset; then it is the monotonic time plus that offset. A jump of the wall clock therefore has no effect until a
// comparison has accepted it.
func (c *clock) timeAt(v *comparison, offset clockOffset) int64 {
	own, elapsed := c.read()
	if v.alone || v.state != adminwire.ClockWrong && (own-offset).Abs() <= clockTolerance {
		offset = own
	}
	return int64(elapsed + offset)
}

// Now implements clusterapi.Clock. While the nodes' clocks disagree, it returns the earliest time that may be right, so
// that nothing expires early.
func (c *clock) Now() int64 {
	v := c.last.Load()
	return c.timeAt(v, v.earliest)
}

// Latest implements clusterapi.Clock. While the nodes' clocks disagree, it returns the latest time that may be right.
// Otherwise it equals Now.
func (c *clock) Latest() int64 {
	v := c.last.Load()
	return c.timeAt(v, v.latest)
}

// Reference implements clusterapi.Clock. It returns the time of the first majority that this node saw, advanced by the
// monotonic clock, so later steps of any wall clock do not affect it. Before there has been a majority it equals
// Latest.
func (c *clock) Reference() int64 {
	v := c.last.Load()
	if !v.confirmed {
		return c.timeAt(v, v.latest)
	}
	return c.elapsed() + int64(v.reference)
}

// Unconfirmed implements clusterapi.Clock. It reports that this node's time cannot be trusted to remove data by age.
// That is so if no majority agrees with the clock, if the clock has jumped since the last comparison, or during
// clockGrace after the time was set back. The clock of a cluster's only node is always trusted.
func (c *clock) Unconfirmed() bool {
	v := c.last.Load()
	own, elapsed := c.read()
	return !v.alone && (v.state != adminwire.ClockAgreed || (own-v.earliest).Abs() > clockTolerance || elapsed < v.confirmedFrom)
}

// time is Now as a time.Time.
func (c *clock) time() time.Time { return time.Unix(0, c.Now()) }

func (v *clockVerdict) info() adminwire.Clock {
	return adminwire.Clock{State: v.state, AheadMillis: v.ahead.Milliseconds()}
}

// unfit reports whether this node should avoid leading because its own clock is shown to be wrong or has jumped. A mere
// disagreement between nodes does not count, since it does not show whose clock is at fault.
func (v *clockVerdict) unfit() bool {
	return v.state == adminwire.ClockWrong || v.state == adminwire.ClockJumped
}

// prepareClock registers the handler that reports this node's clock to other nodes, and has compareClocks run whenever
// a node goes up or down. It is called before the network starts.
func (n *Node) prepareClock() {
	c := &n.clock
	n.net.Handle(nodeop.Clock, func(context.Context, meta.NodeID, []byte) ([]byte, error) {
		v := c.last.Load()
		return json.Marshal(clockReport{Wall: c.wall(), Kept: c.elapsed() + int64(v.earliest), Anchored: v.anchored, Verdict: v.info()})
	})
	n.net.Watch(func(meta.NodeID, bool) {
		concurrent.Wake(c.due)
	})
}

// compareClocks compares this node's clock with those of the other nodes, at every clockInterval and when a node goes
// up or down. It publishes each result for the clock's readers, marks the node as unfit to lead while its clock is
// wrong, and logs each change of the verdict.
func (n *Node) compareClocks() {
	c, began := &n.clock, time.Now()
	logged := adminwire.ClockAgreed
	tick := time.NewTicker(clockInterval)
	defer tick.Stop()
	for {
		before, members := c.last.Load(), n.peers()
		v := &comparison{peers: n.askClocks(members, before.peers), confirmedFrom: before.confirmedFrom}
		if n.life.Err() != nil {
			return
		}
		var samples []clockSample
		for _, p := range v.peers {
			if p.verdict.State != adminwire.ClockUnknown {
				samples = append(samples, p.sample)
			}
		}
		memberCount := 1
		for _, m := range members {
			memberCount += int(bit.Of[uint64](m.ID != n.self))
		}
		own, elapsed := c.read()
		v.clockVerdict = before.next(own, samples, memberCount)
		// ready lets awaitClock go on: a majority's time is known (anchored), all nodes were asked, or the wait for
		// absent nodes is over.
		v.ready = before.ready || v.anchored || len(v.peers) == memberCount-1 || time.Since(began) >= clockStartWait
		// The node's time was set back. Work that read the earlier time must not remove data by age, so the clock stays
		// unconfirmed for a while.
		if before.latest-v.earliest > clockTolerance {
			v.confirmedFrom = elapsed + clockGrace
		}
		if v.unfit() != before.unfit() {
			n.raft.SetUnfit(replica.WrongClock, v.unfit())
		}
		c.last.Store(v)
		c.compared.notify()
		// An unconfirmed clock is normal just after the start, when the other nodes are not connected yet.
		if v.state != logged && (v.state != adminwire.ClockUnconfirmed || time.Since(began) >= clockStartWait) {
			logged = v.state
			n.logClock(v.info())
		}
		select {
		case <-n.life.Done():
			return
		case <-c.due:
		case <-tick.C:
		}
	}
}

// askClocks samples the clocks of the other reachable members, and returns an entry for each. If a node does not answer
// in time, its sample from before is reused for up to clockSampleLife, so that one slow reply does not change the
// verdict. After that, or if its release cannot answer, its clock counts as unknown.
func (n *Node) askClocks(members []meta.Node, before map[meta.NodeID]peerClock) map[meta.NodeID]peerClock {
	ctx, cancel := context.WithTimeout(n.life, clockRoundTrip)
	defer cancel()
	var mu sync.Mutex
	found := make(map[meta.NodeID]peerClock, len(members))
	concurrent.Each(members, len(members), func(m meta.Node) {
		if m.ID == n.self || !n.net.Up(m.ID) {
			return
		}
		p, err := n.askClock(ctx, m.ID)
		if err != nil {
			old, ok := before[m.ID]
			p = old
			if !ok || time.Duration(n.clock.elapsed())-old.at > clockSampleLife {
				p = peerClock{verdict: adminwire.Clock{State: adminwire.ClockUnknown}}
			}
		}
		mu.Lock()
		defer mu.Unlock()
		found[m.ID] = p
	})
	return found
}

// askClock samples another node's clock, as an offset from this node's monotonic time. The other node read its clock
// before its reply arrived, so the offset is too low by at most the round trip. That is the safe direction: a deadline
// based on it never fires early.
func (n *Node) askClock(ctx context.Context, node meta.NodeID) (peerClock, error) {
	_, sent := n.clock.read()
	reply, err := n.net.Call(ctx, node, nodeop.Clock, nil)
	_, at := n.clock.read()
	if err != nil {
		return peerClock{}, err
	}
	if at-sent > clockRoundTrip { // this process was suspended
		return peerClock{}, context.DeadlineExceeded
	}
	var r clockReport
	if err := json.Unmarshal(reply, &r); err != nil {
		return peerClock{}, err
	}
	return peerClock{at: at, verdict: r.Verdict,
		sample: clockSample{wall: time.Duration(r.Wall) - at, kept: time.Duration(r.Kept) - at, roundTrip: at - sent, anchored: r.Anchored}}, nil
}

// awaitClock returns once this node knows a majority's time, or has asked every node that it can reach. Until then
// it serves no partition, because it may have started with a wrong clock.
func (n *Node) awaitClock() error {
	for {
		compared := n.clock.compared.next()
		v := n.clock.last.Load()
		if v.anchored || v.ready && n.askedAll(v) {
			return nil
		}
		select {
		case <-compared:
		case <-n.life.Done():
			return clusterapi.ErrNotLeader
		}
	}
}

// askedAll reports whether a comparison includes every node that is reachable now.
func (n *Node) askedAll(v *comparison) bool {
	for _, m := range n.peers() {
		if _, asked := v.peers[m.ID]; !asked && m.ID != n.self && n.net.Up(m.ID) {
			return false
		}
	}
	return true
}

// logClock logs a new verdict on this node's clock, with its consequence.
func (n *Node) logClock(c adminwire.Clock) {
	switch {
	case c.Suspect():
		n.log.Error(clockProblem(c))
	case c.State == adminwire.ClockAgreed:
		n.log.Info("a majority of the nodes agrees with this node's clock: removal by age resumes")
	default:
		n.log.Warn("no majority of the nodes confirms this node's clock: nothing is removed by age until one does")
	}
}

// clockProblem describes a suspect clock.
func clockProblem(c adminwire.Clock) string {
	switch c.State {
	case adminwire.ClockWrong:
		return fmt.Sprintf("this node's clock is %s, compared with the majority of the nodes: it uses their time, removes nothing by age, and leads only if no other node can; correct the clock", c.Difference())
	case adminwire.ClockJumped:
		return fmt.Sprintf("this node's clock has jumped and is now %s, and no majority confirms it: it removes nothing by age, and leads only if no other node can; correct the clock, or restart the node if the clock is right", c.Difference())
	}
	return fmt.Sprintf("this node's clock is %s, compared with another node, and no majority agrees with either: nothing is removed by age; correct the clocks", c.Difference())
}

// clockProblems is the part of Problems about this node's clock. An unconfirmed clock is not a problem by itself:
// unreachable nodes are reported separately.
func (n *Node) clockProblems() []string {
	if c := n.clock.last.Load().info(); c.Suspect() {
		return []string{clockProblem(c)}
	}
	return nil
}

// clockStats is the part of Stats about this node's clock.
func (n *Node) clockStats() []protocol.Stat {
	c := n.clock.last.Load().info()
	return []protocol.Stat{
		{Name: "cluster_clock_wrong", Value: bit.Of[uint64](c.Suspect())},
		{Name: "cluster_clock_unconfirmed", Value: bit.Of[uint64](c.State != adminwire.ClockAgreed)},
	}
}

// describeClock adds the state of a node's clock to that node's row in the cluster's status. Each node judges its own
// clock, so the state of another node is the one that it reported in the last comparison.
func (n *Node) describeClock(node meta.NodeID, status *adminwire.Node) {
	v, c := n.clock.last.Load(), adminwire.Clock{State: adminwire.ClockUnknown}
	if p, ok := v.peers[node]; ok {
		c = p.verdict
	} else if node == n.self {
		c = v.info()
	}
	status.Clock, status.ClockAheadMillis = c.State, c.AheadMillis
}
