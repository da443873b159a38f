// Package member makes a node a member of a cluster.
package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
)

// Member implements node.Member. The caller sets the fields and calls Join.
type Member struct {
	*cluster.Node // set by Join

	Options   cluster.Options
	Listener  net.Listener                            // for other nodes; the member closes it
	Listen    func(addr string) (net.Listener, error) // opens Listener again after joining has used it
	Advertise func(clients net.Addr) string           // returns the address that clients should dial
	Bootstrap func() error                            // if set, this node may create a new cluster; see cluster.Bootstrap
}

// Join makes the node a member of a cluster before it starts, and adds m to the node's options o. A data directory that
// already belongs to a member needs no step. Otherwise the node may create a new cluster if Bootstrap is set, or else
// joins the existing one, replacing a lost member if the cluster already knows it. After an error, the listener for
// other nodes is closed.
func (m *Member) Join(ctx context.Context, o *node.Options) (err error) {
	switch {
	case cluster.IsMember(m.Options.Disk):
	case m.Bootstrap != nil:
		err = m.useListener(func(l net.Listener) error { return cluster.Bootstrap(ctx, m.Options, l, m.Bootstrap) })
	default:
		if err = cluster.Join(ctx, m.Options); errors.Is(err, protocol.Exists) { // the cluster knows a member that this node may replace
			err = m.useListener(func(l net.Listener) error { return cluster.Replace(ctx, m.Options, l) })
		}
	}
	if err == nil {
		m.Options.Guard, err = guard.Open(m.Options.Disk, o.Broker.Now, o.Broker.Log)
	}
	if err == nil {
		m.Node, err = cluster.New(m.Options)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("data directory %s: %w", o.Dir, err), m.closeListener())
	}
	o.Member, o.Broker.Cluster, o.Server.Cluster, o.Server.Guard = m, m.Node, m.Forwarding(), m.Options.Guard
	return nil
}

// useListener lends the listener for other nodes to use, a step of joining that closes it when it is done. It then
// opens a new listener at the same address, which the running node needs.
func (m *Member) useListener(use func(net.Listener) error) error {
	if err := use(m.Listener); err != nil {
		return err
	}
	listener, err := m.Listen(m.Listener.Addr().String())
	if err != nil {
		return fmt.Errorf("listen.peer: %w", err)
	}
	m.Listener = listener
	return nil
}

// Serve connects to the other nodes.
func (m *Member) Serve(s *server.Server, clients net.Addr) {
	m.Start(m.Listener, m.Advertise(clients), s.ServeForwarded)
}

// Handover gives this node's leaderships to other nodes, for at most three election timeouts.
func (m *Member) Handover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 3*cmp.Or(m.Options.ElectionTimeout, time.Second))
	defer cancel()
	m.Node.Handover(ctx)
}

// Close stops replication.
func (m *Member) Close() error { return errors.Join(m.Node.Close(), m.closeListener()) }

// closeListener closes the listener, unless package cluster has done so.
func (m *Member) closeListener() error {
	if err := m.Listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
