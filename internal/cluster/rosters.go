package cluster

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/seam"
)

var _ seam.RosterStore = forwarding{}

// Rosters implements seam.RosterStore.
func (f forwarding) Rosters() (r meta.Rosters) {
	f.n.read(func(s *meta.State) { r = s.Rosters() })
	return r
}

// SetRoster implements seam.RosterStore.
func (f forwarding) SetRoster(ctx context.Context, c *meta.SetRoster) error {
	return f.n.Propose(ctx, c.Command())
}
