package cluster

import (
	"cmp"
	"time"

	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/cluster/replica"
)

const (
	scrubRate  = 16 << 20         // bytes per second
	scrubDelay = 5 * time.Second  // before the first pass, so that elections and catching up come first
	scrubPause = time.Millisecond // between replicas

	// fileCheckInterval separates the checks for files that have disappeared, unless the scrub is more frequent.
	fileCheckInterval = time.Minute
)

// scrub reads the replicas that the node started with, and then all of them once per interval.
func (n *Node) scrub(groups []*replica.Group) {
	interval := n.options.ScrubInterval
	if interval <= 0 || sleep.For(n.life, scrubDelay) != nil {
		return
	}
	for ; ; groups = n.raft.Groups() {
		next := time.Now().Add(interval)
		for _, g := range groups {
			_ = n.checkCheckpoints(g) // the replica reports it
			g.Scrub(n.life, scrubRate)
			if sleep.For(n.life, scrubPause) != nil {
				return
			}
		}
		if sleep.For(n.life, time.Until(next)) != nil {
			return
		}
	}
}

// checkFiles looks for replicas whose files have disappeared, until the node is closed.
func (n *Node) checkFiles() {
	interval := min(fileCheckInterval, cmp.Or(n.options.ScrubInterval, fileCheckInterval))
	for sleep.For(n.life, interval) == nil {
		for _, g := range n.raft.Groups() {
			g.CheckFiles()
			if sleep.For(n.life, scrubPause) != nil {
				return
			}
		}
	}
}
