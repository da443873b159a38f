package cluster

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
)

// AddLogin implements clusterapi.Logins.
func (n *Node) AddLogin(ctx context.Context, l meta.Login, now int64) error {
	return n.proposeEverywhere(ctx, meta.Command{AddLogin: &meta.AddLogin{Login: l, Now: now}})
}

// RemoveLogin implements clusterapi.Logins.
func (n *Node) RemoveLogin(ctx context.Context, id string) error {
	return n.proposeEverywhere(ctx, meta.Command{RemoveLogin: id})
}

// CaughtUp implements clusterapi.Logins.
func (n *Node) CaughtUp() bool { return n.catalog.caughtUp.Load() }

// Login implements clusterapi.Logins.
func (n *Node) Login(id string) (l meta.Login, ok bool) {
	n.read(func(s *meta.State) { l, ok = s.Login(id) })
	return l, ok
}

// proposeEverywhere commits a command, and then waits up to an election timeout for the other nodes to apply it. A
// login or logout thus holds on whichever node the client's next request reaches.
func (n *Node) proposeEverywhere(ctx context.Context, c meta.Command) error {
	err := n.Propose(ctx, c)
	if err == nil {
		n.awaitEverywhere(ctx, n.catalog.applied.Load(), n.options.ElectionTimeout)
	}
	return err
}
