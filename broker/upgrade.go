package broker

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/nodefile"
)

// A feature level says which stored formats and features may be used. It rises only when no older release needs to read
// the data any more. The setting upgrade.hold keeps it down, so that an upgrade can be rolled back.

// localUpgrade is the clusterapi.Upgrader of a standalone broker. It uses only the level that NODE records.
type localUpgrade struct {
	level meta.Level
	held  bool
}

// levelToRecord returns the feature level that opening the store writes into the NODE file: that of upgrade.hold if it
// is set, and otherwise the current one. It returns 0 if none is written. A cluster node keeps its level in the CLUSTER
// file instead.
func levelToRecord(o *Options) (meta.Level, error) {
	hold, err := meta.HoldLevel(o.UpgradeHold)
	if o.Cluster != nil {
		return 0, err
	}
	return cmp.Or(hold, meta.CurrentLevel), err
}

// openUpgrader returns what decides the feature level: the cluster, or on a standalone broker the NODE file. The store
// must be open.
func openUpgrader(o *Options) (clusterapi.Upgrader, error) {
	if o.Cluster != nil {
		return o.Cluster, nil
	}
	node, err := nodefile.Read(o.FS)
	return localUpgrade{level: min(meta.Level(node.Level), meta.CurrentLevel), held: o.UpgradeHold != ""}, err
}

func (u localUpgrade) Level() meta.Level { return u.level }

// RequireLevel refuses a feature above the recorded level. Without upgrade.hold, the level can only be behind because
// the full disk kept it from being recorded.
func (u localUpgrade) RequireLevel(level meta.Level) error {
	switch {
	case level <= u.level:
		return nil
	case u.held:
		return clusterapi.HeldBy("this broker", u.level)
	}
	return &protocol.Error{Code: protocol.Unsupported, Detail: "the upgrade is not complete, because the disk was full when the broker started",
		Hint: "free space, and restart the broker"}
}

// UpgradeState says whether the broker uses all features of this release, is kept back by upgrade.hold, or has not been
// able to record the new level yet.
func (u localUpgrade) UpgradeState() adminwire.UpgradeState {
	switch {
	case u.level == meta.CurrentLevel:
		return adminwire.UpgradeComplete
	case u.held:
		return adminwire.UpgradeHeld
	}
	return adminwire.UpgradeRolling
}

// Level returns the level whose features may be used.
func (b *Broker) Level() meta.Level { return b.upgrade.Level() }

// RequireLevel returns UNSUPPORTED, with the reason, unless the features of a level may be used.
func (b *Broker) RequireLevel(level meta.Level) error { return b.upgrade.RequireLevel(level) }

// UpgradeState returns what this node knows of the upgrade to meta.CurrentLevel.
func (b *Broker) UpgradeState() adminwire.UpgradeState { return b.upgrade.UpgradeState() }
