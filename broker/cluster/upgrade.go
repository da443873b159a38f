package cluster

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

var _ clusterapi.Upgrader = (*Node)(nil)

// upgrade is what a node remembers of the cluster's level. Both levels are at least meta.BaseLevel.
type upgrade struct {
	stored    atomic.Uint32 // bootstrapState.Level as it is on disk
	reached   atomic.Uint32 // bootstrapState.Reached as it is on disk
	elsewhere atomic.Uint32 // the highest level that another node is known to have reached
	changed   signal        // a member was seen, or this node has caught up
}

// load takes the two levels from the content of the CLUSTER file. A recovery leaves Level at 0.
func (u *upgrade) load(f *bootstrapState) {
	u.stored.Store(uint32(max(f.Level, meta.BaseLevel)))
	u.reached.Store(uint32(f.Reached))
}

// levels returns the two levels in this node's CLUSTER file. stored is the level that all members were last known to
// allow, and reached is the highest level that the data may depend on.
func (u *upgrade) levels() (stored, reached meta.Level) {
	return meta.Level(u.stored.Load()), meta.Level(u.reached.Load())
}

// highest returns the highest level that the data of any node is known to depend on.
func (u *upgrade) highest() meta.Level { return meta.Level(max(u.reached.Load(), u.elsewhere.Load())) }

func (u *upgrade) complete() bool { return u.highest() >= meta.CurrentLevel }

// reachedElsewhere records that another node's data may depend on a level. Only the highest such level is kept, because
// an upgrade that has completed anywhere cannot be undone.
func (u *upgrade) reachedElsewhere(level meta.Level) {
	for {
		known := u.elsewhere.Load()
		if uint32(level) <= known || u.elsewhere.CompareAndSwap(known, uint32(level)) {
			return
		}
	}
}

// UpgradeState implements clusterapi.Upgrader. Each release has a metadata level, which the cluster adopts when all
// members support it. One node at this release's level therefore proves that the upgrade is complete, and cannot be
// undone. Before that, the upgrade is held if a member has the setting upgrade.hold, and rolling otherwise.
func (n *Node) UpgradeState() adminwire.UpgradeState {
	if n.upgrade.complete() {
		return adminwire.UpgradeComplete
	}
	if _, at := n.holder(); at != 0 {
		return adminwire.UpgradeHeld
	}
	return adminwire.UpgradeRolling
}

// holder returns the member whose upgrade.hold limits the cluster most, and the level that it allows, or 0 if there is
// none.
func (n *Node) holder() (holder meta.Node, at meta.Level) {
	for _, m := range n.Nodes() {
		b, _ := n.net.Build(m.ID)
		level := n.allowedBy(b)
		if level < b.Level && (at == 0 || level < at) {
			holder, at = m, level
		}
	}
	return holder, at
}

// surveyUpgrade returns the state of the upgrade for the cluster's status, and the release that the state refers to.
// Unlike UpgradeState, it first asks the other nodes. stale says that this node is cut off from the majority; an
// incomplete upgrade is then reported as unknown, because the others may have completed it.
func (n *Node) surveyUpgrade(ctx context.Context, stale bool) (adminwire.UpgradeState, releases.Release) {
	n.askLevels(ctx)
	state := n.UpgradeState()
	level, _ := n.lowestLevel() // keepLevel is about to store it
	if level == meta.CurrentLevel {
		state = adminwire.UpgradeComplete
	}
	if stale && state != adminwire.UpgradeComplete {
		state = adminwire.UpgradeUnknown
	}
	_, held := n.holder()
	return state, releases.At(max(level, held, n.upgrade.highest()))
}

// askLevels asks the other nodes which level their data has reached, because an upgrade may have completed while this
// node was down. It skips nodes whose release cannot have reached more than is already known, and asks nobody once this
// node's own release is fully in use.
func (n *Node) askLevels(ctx context.Context) {
	known := n.upgrade.highest()
	if known >= n.options.Build.Level {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout/2)
	defer cancel()
	nodes := n.Nodes()
	concurrent.Each(nodes, len(nodes), func(m meta.Node) {
		if b, _ := n.net.Build(m.ID); m.ID == n.self || b.Level <= known {
			return
		}
		reply, err := n.net.Call(ctx, m.ID, nodeop.Level, nil)
		if err == nil && len(reply) == 4 {
			n.upgrade.reachedElsewhere(meta.Level(binary.BigEndian.Uint32(reply)))
		}
	})
}

// serveLevel answers askLevels with the highest level that this node's data may depend on.
func (n *Node) serveLevel(context.Context, meta.NodeID, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint32(nil, n.upgrade.reached.Load()), nil
}

// keepLevel stores the cluster's level whenever it may have changed, and once more when the node closes, so that a
// restart does not forget it. Once per election timeout it also asks whether other nodes have reached a higher level.
func (n *Node) keepLevel() {
	warned := false
	for {
		changed, stopping := n.upgrade.changed.next(), n.life.Err() != nil
		err := n.storeLevel()
		if err != nil && !warned {
			n.log.Warn("cannot store the metadata level of the cluster", "error", err)
		}
		warned = err != nil
		n.attempted(health.MetadataLevel, err)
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

// storeLevel writes two levels to CLUSTER if either has changed: the level that all members allow now, and the highest
// level that the data may depend on. Features of a level are used only after that; see usableLevel.
func (n *Node) storeLevel() error {
	stored, before := n.upgrade.levels()
	level, _ := n.lowestLevel()
	reached := max(level, n.upgrade.highest())
	if level == stored && reached == before {
		return nil
	}
	n.applier.mu.Lock()
	defer n.applier.mu.Unlock()
	n.bootstrap.Level, n.bootstrap.Reached = level, reached
	if err := writeBootstrapState(n.options.Disk, n.bootstrap); err != nil {
		return err
	}
	n.upgrade.load(n.bootstrap)
	if reached > max(before, stored) { // a new cluster has had no upgrade
		from := releases.At(reached - 1).Version
		n.log.Info("the upgrade is "+adminwire.UpgradeComplete.Describe(from), "from", from)
	}
	return nil
}
