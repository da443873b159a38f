package cluster

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/broker/clusterapi"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

// absence says how a member that is down counts when the cluster's level is
// decided. A level is the set of features that a release supports, and a
// feature may be used only when all members have its level. The choice matters
// only for the features up to meta.AssumedLevel, which keep the rules that they
// were released with. Later features always wait for every member.
type absence uint8

const (
	asLastSeen absence = iota // or, if this process has not seen it, with the level that all were last known to have
	excused                   // so that a dead node can be removed; if it returns too old, it stops and asks to be upgraded
	mustBeSeen                // for what starts without an operator's request, and so must not stop an old node
)

// lowestLevel returns the highest level (set of features) that every member allows, by its release and its upgrade.hold
// setting. It also returns the member that limits the level, if any. absent says which level to assume for a member
// that is down or has not been seen since this process started.
func (n *Node) lowestLevel(absent absence) (lowest meta.Level, limit meta.Node) {
	// stored is the level that all members were last known to have.
	stored, _ := n.upgrade.levels()
	// Until it has caught up, this node may not know every member, or even be in its own list.
	lowest = min(meta.CurrentLevel, n.allowedBy(n.options.Build))
	if !n.CaughtUp() {
		lowest = min(lowest, stored)
	}
	for _, m := range n.Nodes() {
		b, seen := n.net.Build(m.ID)
		level := n.allowedBy(b)
		// With mustBeSeen, an unseen member is not trusted to have that level, unless the level is above AssumedLevel;
		// see absence.
		if !seen && (absent != mustBeSeen || stored > meta.AssumedLevel) {
			level = stored
		}
		if absent == excused && !n.net.Up(m.ID) { // so that a dead node can be removed
			level = max(level, meta.AssumedLevel)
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
func (n *Node) usableLevel(absent absence) (meta.Level, meta.Node) {
	level, limit := n.lowestLevel(absent)
	_, reached := n.upgrade.levels()
	if reached < level {
		return reached, meta.Node{}
	}
	return level, limit
}

// checkLevel returns nil if the features of a level may be used. Otherwise the error tells the operator what prevents
// it: an upgrade.hold setting, a member with an old or unknown release, or this node not having stored the level yet.
func (n *Node) checkLevel(level meta.Level, absent absence) error {
	usable, limit := n.usableLevel(absent)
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

// RequireLevel implements clusterapi.LevelGate. It refuses a request that needs features which some member lacks.
// Members that are down are excused for the features up to meta.AssumedLevel, so that a dead node can be removed.
func (n *Node) RequireLevel(level meta.Level) error { return n.checkLevel(level, excused) }

// allAtLevel reports whether every member, reachable or not, is known to have a level.
func (n *Node) allAtLevel(level meta.Level) bool {
	usable, _ := n.usableLevel(mustBeSeen)
	return level <= usable
}

// Level implements clusterapi.LevelGate.
func (n *Node) Level() meta.Level {
	level, _ := n.usableLevel(asLastSeen)
	return level
}

// MarksRelays implements clusterapi.RelayMarker.
func (n *Node) MarksRelays() bool { return n.allAtLevel(meta.LevelRelayMark) }

// AcceptsEventIDs reports whether every member is known to have meta.LevelEventIDs.
func (n *Node) AcceptsEventIDs() bool { return n.allAtLevel(meta.LevelEventIDs) }

// CheckRequest implements forward.Member. It refuses a client's request during a rolling upgrade if the request needs
// features that not every member has yet.
func (f forwarding) CheckRequest(op protocol.Opcode) error {
	if level := meta.Level(operation.Of(op).Level); level > 0 {
		return f.n.RequireLevel(level)
	}
	return nil
}

// CheckCoordinator implements forward.Member. It refuses a request for a complete list or description of groups if
// node, which coordinates the groups, runs a release without that flag. Such a node cannot tell whether its answer is
// complete. All other requests pass.
func (f forwarding) CheckCoordinator(node uint64, op protocol.Opcode, flags uint16) error {
	if op != protocol.OpGroupList && op != protocol.OpGroupDescribe || flags&protocol.GroupsComplete == 0 {
		return nil
	}
	if b, seen := f.n.net.Build(meta.NodeID(node)); seen && b.Level < meta.LevelGroups {
		return &protocol.Error{Code: protocol.Unsupported, Detail: "the metadata leader runs a version that cannot tell whether a list of groups is complete",
			Hint: "upgrade all nodes first; millrace cluster status shows their versions"}
	}
	return nil
}
