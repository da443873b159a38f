package cluster

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
)

// lowestLevel returns the highest level (set of features) that every member allows, by its release and its upgrade.hold
// setting. It also returns the member that limits the level, if any. A member that is down counts as it was last seen,
// or, if this process has not seen it, with the level that all were last known to have.
func (n *Node) lowestLevel() (lowest meta.Level, limit meta.Node) {
	stored, _ := n.upgrade.levels()
	// Until it has caught up, this node may not know every member, or even be in its own list.
	lowest = min(meta.CurrentLevel, n.allowedBy(n.options.Build))
	if !n.CaughtUp() {
		lowest = min(lowest, stored)
	}
	for _, m := range n.Nodes() {
		level := stored
		if b, seen := n.net.Build(m.ID); seen {
			level = n.allowedBy(b)
		}
		if level <= lowest && level < meta.CurrentLevel {
			lowest, limit = level, m
		}
	}
	return lowest, limit
}

// allowedBy returns the level that a node allows: that of its release, lowered by its upgrade.hold. The setting never
// lowers it below a level that was already reached, because that could not make a downgrade safe, and would turn off
// features that are in use.
func (n *Node) allowedBy(b peer.Build) meta.Level {
	if b.Hold == 0 {
		return b.Level
	}
	return min(b.Level, max(b.Hold, n.upgrade.highest()))
}

// usableLevel returns the highest level whose features may be used now, and the member that limits it, if any. All
// members must allow the level, and this node must have stored it in its CLUSTER file. Without the second rule, a
// restart could forget that the data already depends on the level.
func (n *Node) usableLevel() (meta.Level, meta.Node) {
	level, limit := n.lowestLevel()
	_, reached := n.upgrade.levels()
	if reached < level {
		return reached, meta.Node{}
	}
	return level, limit
}

// RequireLevel implements clusterapi.LevelGate. Its error tells the operator what prevents the use of the level: an
// upgrade.hold setting, a member with an old or unknown release, or this node not having stored the level yet.
func (n *Node) RequireLevel(level meta.Level) error {
	usable, limit := n.usableLevel()
	if level <= usable {
		return nil
	}
	if m, at := n.holder(); at != 0 && level > at {
		return clusterapi.HeldBy("node "+m.Name(), at)
	}
	if limit.ID == 0 {
		return &protocol.Error{Code: protocol.Unsupported, Detail: "this node has not yet recorded that every node is upgraded", Hint: "try again; if it persists, see the node's log"}
	}
	detail := "node %s runs a version that does not support this change"
	if _, seen := n.net.Build(limit.ID); !seen {
		detail = "node %s is down, and may run a version that does not support this change"
	}
	return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf(detail, limit.Name()),
		Hint: "upgrade all nodes first; millrace cluster status shows their versions"}
}

// minLevel returns the level below which other nodes are refused. A node that joins has nothing in its directory that
// keeps an older release from starting, so it must have the level that the cluster has reached.
func (n *Node) minLevel(joining bool) meta.Level {
	if joining {
		return min(n.upgrade.highest(), meta.CurrentLevel)
	}
	return meta.BaseLevel
}

// Level implements clusterapi.LevelGate.
func (n *Node) Level() meta.Level {
	level, _ := n.usableLevel()
	return level
}
