package cluster

import (
	"cmp"
	"time"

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
	if interval <= 0 || !sleep(n.life, scrubDelay) {
		return
	}
	for ; ; groups = n.raft.Groups() {
		next := time.Now().Add(interval)
		for _, g := range groups {
			_ = n.checkCheckpoints(g) // the replica reports it
			if g.Scrub(n.life, scrubRate); !sleep(n.life, scrubPause) {
				return
			}
		}
		if !sleep(n.life, time.Until(next)) {
			return
		}
	}
}

// checkFiles looks for replicas whose files have disappeared, until the node is closed.
func (n *Node) checkFiles() {
	interval := min(fileCheckInterval, cmp.Or(n.options.ScrubInterval, fileCheckInterval))
	for sleep(n.life, interval) {
		for _, g := range n.raft.Groups() {
			if g.CheckFiles(); !sleep(n.life, scrubPause) {
				return
			}
		}
	}
}
