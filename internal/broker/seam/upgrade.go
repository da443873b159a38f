package seam

import (
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// LevelGate decides which features a cluster or a standalone broker may use. Its methods do not wait.
type LevelGate interface {
	Leveler
	// RequireLevel returns UNSUPPORTED, with the reason, unless the features of a level may be used.
	RequireLevel(meta.Level) error
}

// Upgrader is the LevelGate of a node.
type Upgrader interface {
	LevelGate
	// UpgradeState returns what this node knows of the upgrade from meta.PreviousRelease.
	UpgradeState() clusterinfo.UpgradeState
}

// HeldBy returns the refusal of a feature while a node holds the upgrade.
func HeldBy(node string) error {
	return &protocol.Error{Code: protocol.Unsupported,
		Detail: "the upgrade is held on " + node + ", and release " + meta.PreviousRelease + " does not support this",
		Hint:   "to complete the upgrade, which cannot be undone, restart every node without upgrade.hold"}
}
