package clusterapi

import (
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// LevelGate decides which features a cluster or a standalone broker may use. Its methods do not wait.
type LevelGate interface {
	// Level returns the level whose features may be used: the lowest among the members, and at most that of a hold. A
	// member that is down counts as it was last seen.
	Level() meta.Level
	// RequireLevel returns UNSUPPORTED, with the reason, unless the features of a level may be used.
	RequireLevel(meta.Level) error
}

// Upgrader is the LevelGate of a node.
type Upgrader interface {
	LevelGate
	// UpgradeState returns what this node knows of the upgrade to meta.CurrentLevel.
	UpgradeState() adminwire.UpgradeState
}

// HeldBy returns the refusal of a feature while a node holds the upgrade at a level.
func HeldBy(node string, at meta.Level) error {
	return &protocol.Error{Code: protocol.Unsupported,
		Detail: "the upgrade is held on " + node + ", and release " + releases.At(at).Version + " does not support this",
		Hint:   "to complete the upgrade, which cannot be undone, restart every node without upgrade.hold"}
}
