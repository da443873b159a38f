package seam

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/meta"
)

// RosterStore keeps the rosters of classic groups: in the metadata of a cluster, or in a file.
type RosterStore interface {
	// Rosters returns what this node has applied. It does not wait for I/O.
	Rosters() meta.Rosters
	// SetRoster returns when the change is durable and Rosters shows it. Errors include those of meta.Rosters.With.
	SetRoster(ctx context.Context, c *meta.SetRoster) error
}
