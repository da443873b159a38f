package clusterapi

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// RosterStore keeps the rosters of classic groups: in the metadata of a cluster, or in a file.
type RosterStore interface {
	// Roster returns what this node has applied for a group; its Version is 0 if there is none. It does not wait for I/O.
	Roster(group string) meta.Roster
	// RosterGroups returns the groups that have a roster, in no order.
	RosterGroups() []string
	// SetRoster returns when the change is durable and Roster shows it. Errors include those of meta.RosterTable.Check.
	SetRoster(ctx context.Context, c *meta.SetRoster) error
}
