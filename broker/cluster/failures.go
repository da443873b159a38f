package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// The times of a failureHistory, in election timeouts.
const (
	failureMemory = 3600 // for which a failure counts
	sameFailure   = 10   // within which a node that goes down again has not failed again
	// shortestCooldown is the cooldown after the second failure. Each further failure doubles it.
	shortestCooldown = 120
)

// maxFailures is the number of failures at which the cooldown stops growing.
const maxFailures = 5

// failureHistory is what this node has seen of another node's failures. Each failure interrupts the partitions that the
// node leads. So a node that keeps failing gets a cooldown: balancing gives it no leaders until it has stayed up for a
// while.
type failureHistory struct {
	failures      []time.Time   // oldest first
	stopping      bool          // it has announced an orderly stop
	cooldown      time.Duration // begins when the node comes up again
	cooldownUntil time.Time
}

// down records that the node has become unreachable, and sets the cooldown that begins when it returns. An announced
// stop is not a failure, and the first failure has no cooldown. timeout is the election timeout.
func (h *failureHistory) down(now time.Time, timeout time.Duration) {
	if h.stopping {
		h.stopping = false
		return
	}
	h.failures = slices.DeleteFunc(h.failures, func(at time.Time) bool { return now.Sub(at) >= failureMemory*timeout })
	// Going down again within a short time counts as the same failure.
	if len(h.failures) == 0 || now.Sub(h.failures[len(h.failures)-1]) >= sameFailure*timeout {
		h.failures = append(h.failures, now)
	}
	if len(h.failures) > maxFailures { // this limits the cooldown, which doubles with each failure
		h.failures = h.failures[1:]
	}
	if repeats := len(h.failures) - 1; repeats > 0 {
		h.cooldown = shortestCooldown * timeout << (repeats - 1)
	}
}

// up records that the node is reachable again, and starts the cooldown that its last failure has earned, if any.
func (h *failureHistory) up(now time.Time) {
	if h.cooldown > 0 {
		h.cooldownUntil = now.Add(h.cooldown)
		h.cooldown = 0
	}
}

// history returns the failures of a node. The caller holds mu.
func (b *balancing) history(node meta.NodeID) *failureHistory {
	if b.failures[node] == nil {
		b.failures[node] = new(failureHistory)
	}
	return b.failures[node]
}

// cooldowns returns the remaining cooldown of each node that has one. The caller holds mu.
func (b *balancing) cooldowns(now time.Time) map[meta.NodeID]time.Duration {
	left := map[meta.NodeID]time.Duration{}
	for node, h := range b.failures {
		if now.Before(h.cooldownUntil) {
			left[node] = h.cooldownUntil.Sub(now)
		}
	}
	return left
}

// noteReachability records that another node has come up or gone down. That restarts the quiet period which balancing
// waits for, and updates the node's history of failures.
func (n *Node) noteReachability(node meta.NodeID, up bool) {
	b, now := &n.balancing, time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.disturbed = now
	if up {
		b.history(node).up(now)
	} else {
		b.history(node).down(now, n.options.ElectionTimeout)
	}
}

// announceStop tells the other nodes that this one is about to stop, so that they do not count that as a failure.
func (n *Node) announceStop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
	defer cancel()
	nodes := n.reaches()
	concurrent.Each(nodes, len(nodes), func(node meta.NodeID) {
		if _, err := n.askBalance(ctx, node, balanceRequest{Stopping: true}); err != nil {
			n.log.Debug("a node was not told of the stop", "node", node.String(), "error", err)
		}
	})
}

// noteStopping records that a node has announced an orderly stop, so that its next disconnection does not count as a
// failure.
func (n *Node) noteStopping(node meta.NodeID) {
	n.balancing.mu.Lock()
	defer n.balancing.mu.Unlock()
	n.balancing.history(node).stopping = true
}

// cooldown returns the longest remaining cooldown of a node that a majority of the other nodes agrees on, or 0. One
// node's view is not enough, because a node that was cut off has seen all others fail.
func (c *conditions) cooldown(node meta.NodeID) time.Duration {
	reports, others := c.cooldowns[node], len(c.up)-1
	if 2*len(reports) <= others || len(reports) == 0 {
		return 0
	}
	slices.Sort(reports)
	return reports[len(reports)-1-others/2]
}
