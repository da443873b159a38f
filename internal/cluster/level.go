package cluster

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/sleep"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/message/schemawire"
	"github.com/millrace-mq/millrace/internal/protocol/operation"
	"github.com/millrace-mq/millrace/protocol"
)

// requireLevel refuses a change that a reachable member is too old to apply. A member that is down does not count,
// so that a dead node can be removed; if it returns with its old version, it stops and asks to be upgraded.
func (n *Node) requireLevel(level meta.Level) error {
	for _, m := range n.Nodes() {
		if b, _ := n.net.Build(m.ID); b.Level < level && n.net.Up(m.ID) {
			return tooOld(m)
		}
	}
	return nil
}

// requireSchemas also counts a member that is down and was last seen with an older version: when it returns, it could
// accept invalid values before it stops.
func (n *Node) requireSchemas(v *schemawire.Version) error {
	level := meta.LevelSchemas
	if v != nil {
		if _, s, err := schemawire.Compile([]byte(v.Document)); err == nil && s.Extended() {
			level = meta.Level3 // an older leader would refuse every value
		}
	}
	for _, m := range n.Nodes() {
		if b, seen := n.net.Build(m.ID); seen && b.Level < level {
			return tooOld(m)
		}
	}
	return nil
}

func tooOld(m meta.Node) error {
	return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("node %s runs a version that does not support this change", m.Name()),
		Hint: "upgrade all nodes first; millrace cluster status shows their versions"}
}

// allAtLevel reports whether every member, reachable or not, is known to have a level.
func (n *Node) allAtLevel(level meta.Level) bool {
	for _, m := range n.Nodes() {
		if b, _ := n.net.Build(m.ID); b.Level < level {
			return false
		}
	}
	return true
}

// MarksRelays implements seam.RelayMarker.
func (n *Node) MarksRelays() bool { return n.allAtLevel(meta.LevelRelayMark) }

// AcceptsEventIDs reports whether every member is known to have meta.LevelEventIDs.
func (n *Node) AcceptsEventIDs() bool { return n.allAtLevel(meta.LevelEventIDs) }

// CanFreeIDs implements seam.IDFreer.
func (f forwarding) CanFreeIDs() error { return f.n.requireLevel(meta.LevelFreeIDs) }

// assumedLevel is the least that a member counts with until it is seen. Release 0.3.0 does not wait for such a member
// before it uses this level, and what it accepted must still work.
const assumedLevel = meta.Level3 - 1

// Level implements seam.Leveler.
func (n *Node) Level() meta.Level {
	lowest, unseen := meta.CurrentLevel, meta.Level(n.storedLevel.Load())
	if !n.CaughtUp() { // there may be members that this node does not know yet
		lowest = min(lowest, unseen)
	}
	for _, m := range n.Nodes() {
		b, seen := n.net.Build(m.ID)
		if !seen {
			b.Level = unseen
		}
		lowest = min(lowest, b.Level)
	}
	return lowest
}

// keepLevel stores the cluster's level when it changes, so that a restart does not forget it.
func (n *Node) keepLevel() {
	warned := false
	for stopping := false; !stopping; {
		stopping = sleep.For(n.life, n.options.ElectionTimeout) != nil
		err := n.storeLevel()
		if err != nil && !warned {
			n.log.Warn("cannot store the metadata level of the cluster", "error", err)
		}
		warned = err != nil
	}
}

func (n *Node) storeLevel() error {
	level := max(n.Level(), assumedLevel)
	if level == meta.Level(n.storedLevel.Load()) {
		return nil
	}
	n.applier.mu.Lock()
	defer n.applier.mu.Unlock()
	n.founding.Level = level
	if err := writeFounding(n.options.Disk, n.founding); err != nil {
		return err
	}
	n.storedLevel.Store(uint32(level))
	return nil
}

// Level implements seam.Leveler.
func (f forwarding) Level() meta.Level { return f.n.Level() }

// CheckRequest implements forward.Versioned.
func (f forwarding) CheckRequest(op protocol.Opcode) error {
	if level := meta.Level(operation.Of(op).Level); level > 0 {
		return f.n.requireLevel(level)
	}
	return nil
}

// CheckCoordinator implements forward.Versioned.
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
