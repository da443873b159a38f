package cluster

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/base/parallel"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/message/nodeop"
)

var _ seam.Upgrader = (*Node)(nil)

// upgrade is what a node remembers of the cluster's level. Both levels are at least meta.PreviousLevel.
type upgrade struct {
	stored    atomic.Uint32 // founding.Level as it is on disk
	reached   atomic.Uint32 // founding.Reached as it is on disk
	elsewhere atomic.Bool   // another node has reached meta.CurrentLevel
	changed   signal        // a member was seen, or this node has caught up
}

func (u *upgrade) load(f *founding) {
	u.stored.Store(uint32(max(f.Level, meta.PreviousLevel)))
	u.reached.Store(uint32(max(f.Reached, meta.PreviousLevel)))
}

func (u *upgrade) levels() (stored, reached meta.Level) {
	return meta.Level(u.stored.Load()), meta.Level(u.reached.Load())
}

func (u *upgrade) complete() bool {
	return meta.Level(u.reached.Load()) >= meta.CurrentLevel || u.elsewhere.Load()
}

// UpgradeState implements seam.Upgrader.
func (n *Node) UpgradeState() clusterinfo.UpgradeState {
	if n.upgrade.complete() {
		return clusterinfo.UpgradeComplete
	}
	if _, held := n.holder(); held {
		return clusterinfo.UpgradeHeld
	}
	return clusterinfo.UpgradeRolling
}

// holder returns a member that holds the upgrade.
func (n *Node) holder() (meta.Node, bool) {
	for _, m := range n.Nodes() {
		if b, _ := n.net.Build(m.ID); b.Hold != 0 && !n.upgrade.complete() {
			return m, true
		}
	}
	return meta.Node{}, false
}

// surveyUpgrade is UpgradeState after asking the other nodes. stale is true if this node is cut off from the majority.
func (n *Node) surveyUpgrade(ctx context.Context, stale bool) clusterinfo.UpgradeState {
	n.askLevels(ctx)
	state := n.UpgradeState()
	if level, _ := n.lowestLevel(asLastSeen); level == meta.CurrentLevel { // keepLevel is about to store it
		state = clusterinfo.UpgradeComplete
	}
	if stale && state != clusterinfo.UpgradeComplete {
		state = clusterinfo.UpgradeUnknown
	}
	return state
}

// askLevels finds out whether the upgrade was completed while this node was away.
func (n *Node) askLevels(ctx context.Context) {
	if n.upgrade.complete() || n.options.Build.Level < meta.CurrentLevel {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout/2)
	defer cancel()
	nodes := n.Nodes()
	parallel.Each(nodes, len(nodes), func(m meta.Node) {
		if b, _ := n.net.Build(m.ID); m.ID == n.self || b.Level < meta.CurrentLevel {
			return
		}
		reply, err := n.net.Call(ctx, m.ID, nodeop.Level, nil)
		if err == nil && len(reply) == 4 && meta.Level(binary.BigEndian.Uint32(reply)) >= meta.CurrentLevel {
			n.upgrade.elsewhere.Store(true)
		}
	})
}

func (n *Node) serveLevel(context.Context, meta.NodeID, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint32(nil, n.upgrade.reached.Load()), nil
}

// keepLevel stores the cluster's level when it changes, so that a restart does not forget it.
func (n *Node) keepLevel() {
	warned := false
	for {
		changed, stopping := n.upgrade.changed.next(), n.life.Err() != nil
		err := n.storeLevel()
		if err != nil && !warned {
			n.log.Warn("cannot store the metadata level of the cluster", "error", err)
		}
		warned = err != nil
		if stopping {
			return
		}
		select {
		case <-changed:
		case <-n.life.Done():
		case <-time.After(n.options.ElectionTimeout):
			n.askLevels(n.life)
		}
	}
}

func (n *Node) storeLevel() error {
	stored, before := n.upgrade.levels()
	level, _ := n.lowestLevel(asLastSeen)
	level = max(level, meta.PreviousLevel)
	reached := max(before, level)
	if n.upgrade.complete() {
		reached = max(reached, meta.CurrentLevel)
	}
	if level == stored && reached == before {
		return nil
	}
	n.applier.mu.Lock()
	defer n.applier.mu.Unlock()
	n.founding.Level, n.founding.Reached = level, reached
	if err := writeFounding(n.options.Disk, n.founding); err != nil {
		return err
	}
	n.upgrade.load(n.founding)
	if reached > max(before, stored) { // a new cluster has had no upgrade
		n.log.Info("the upgrade is " + clusterinfo.UpgradeComplete.Describe(meta.PreviousRelease))
	}
	return nil
}
