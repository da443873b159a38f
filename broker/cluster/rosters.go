package cluster

import (
	"context"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

var _ clusterapi.RosterStore = forwarding{}

// Roster implements clusterapi.RosterStore.
func (f forwarding) Roster(group string) (r meta.Roster) {
	f.n.read(func(s *meta.State) { r = s.Rosters()[group] })
	return r
}

// RosterGroups implements clusterapi.RosterStore.
func (f forwarding) RosterGroups() (groups []string) {
	f.n.read(func(s *meta.State) { groups = slices.Collect(maps.Keys(s.Rosters())) })
	return groups
}

// SetRoster implements clusterapi.RosterStore.
func (f forwarding) SetRoster(ctx context.Context, c *meta.SetRoster) error {
	return f.n.Propose(ctx, meta.Command{SetRoster: c})
}
