package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
)

// member is what a broker has in addition when it belongs to a cluster.
type member struct {
	options  cluster.Options
	listener net.Listener // listen.peer; owned by node once that is started
	node     *cluster.Node
	removed  chan error // capacity 3: the node is not a member, and why; nil if it expected that
}

// prepareMember opens listen.peer, and joins the cluster if the directory is not a member's yet. It returns nil for
// a standalone broker, and otherwise sets bo.Cluster.
func prepareMember(ctx context.Context, cfg *config.Config, files *credentials, bo *broker.Options, fail func(error)) (*member, error) {
	disk, log := bo.FS, bo.Log
	enrolled, seeds := cluster.IsMember(disk), cfg.Cluster.Seeds()
	refuse := func(format string, args ...any) (*member, error) {
		return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf(format, args...))
	}
	if err := cluster.CheckIdentity(disk); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", cfg.Storage.DataDir, err)
	}
	switch dir := cfg.Storage.DataDir; {
	case cfg.Listen.Peer == "off" && enrolled:
		return refuse("data directory %s belongs to a member of a cluster: name the address for the other nodes with --peer", dir)
	case cfg.Listen.Peer == "off" && len(seeds) > 0:
		return refuse("cluster.join is set: name the address for the other nodes with --peer")
	case cfg.Listen.Peer == "off":
		return nil, nil
	case !enrolled && len(seeds) == 0:
		return refuse("listen.peer is set, but data directory %s belongs to no cluster: join one with --join ADDRESS, also to replace a member that lost its data; or found a new one with: millrace cluster init --data-dir %[1]s", dir)
	}
	m := &member{options: cluster.Options{Disk: disk, Seeds: seeds, Auth: cfg.Security.AuthOn(), ElectionTimeout: cfg.Cluster.ElectionTimeout, CopyRate: cfg.Cluster.CopyRate, Log: log, Fail: fail}}
	o := &m.options
	o.ScrubInterval = cfg.Cluster.ScrubInterval
	build := readBuild()
	o.Build = peer.Build{Release: strings.TrimSuffix(build.Version+"+"+build.Revision, "+"), Level: meta.CurrentLevel}
	m.removed = make(chan error, 3)
	o.Duplicate = func(cause error) { m.removed <- cause }
	o.Removed = func(expected bool) {
		if expected {
			m.removed <- nil
		} else {
			m.removed <- cluster.ErrRemoved
		}
	}
	o.Balance = balanceModes[cfg.Cluster.Balance]
	if cfg.Cluster.Zone != "none" {
		o.Zone = cfg.Cluster.Zone
	}
	o.Secrets, o.TLS = files.secrets, files.peerTLS()
	var err error
	if m.listener, err = net.Listen("tcp", cfg.Listen.Peer); err != nil {
		return nil, fmt.Errorf("listen.peer: cannot listen at %s: %w; name another address with --peer", cfg.Listen.Peer, err)
	}
	o.Peer = advertised(cfg.Cluster.AdvertisePeer, cfg.Listen.Peer, m.listener.Addr())
	switch {
	case enrolled:
	case cfg.Cluster.Bootstrap == "on":
		err = m.bootstrap(ctx, cfg, bo)
	default:
		if err = cluster.Join(ctx, *o); errors.Is(err, protocol.Exists) {
			err = m.lendListener(func(l net.Listener) error { return cluster.Replace(ctx, *o, l) })
		}
	}
	if err == nil {
		o.Guard, err = guard.Open(disk, bo.Now, log)
	}
	if err == nil {
		m.node, err = cluster.New(*o)
	}
	if errors.Is(err, cluster.ErrRemoved) || errors.Is(err, cluster.ErrDuplicate) {
		err = cli.WithCode(cli.ExitConfig, err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("data directory %s: %w", cfg.Storage.DataDir, err), m.closeListener())
	}
	bo.Cluster = m.node
	return m, nil
}

// open opens this node's replicas, after the broker.
func (m *member) open() error {
	if m == nil {
		return nil
	}
	err := m.node.Open()
	if errors.Is(err, cluster.ErrDuplicate) {
		return cli.WithCode(cli.ExitConfig, err)
	}
	return err
}

// advertised returns the address that others should dial. A host name in the configured address is kept, because
// the IP address that it stands for may change.
func advertised(setting, configured string, actual net.Addr) string {
	if setting != "auto" {
		return setting
	}
	host, port, err := net.SplitHostPort(actual.String())
	if err != nil {
		return actual.String()
	}
	if name, _, err := net.SplitHostPort(configured); err == nil && name != "" && net.ParseIP(name) == nil {
		host = name
	} else if ip, err := netip.ParseAddr(host); err == nil && ip.IsUnspecified() {
		if name, err := os.Hostname(); err == nil {
			host = name
		}
	}
	return net.JoinHostPort(host, port)
}

// addr is the address of listen.peer, or empty on a standalone broker.
func (m *member) addr() string {
	if m == nil {
		return ""
	}
	return m.listener.Addr().String()
}

// removal receives when this node has been removed from its cluster, or is a copy of a running member.
func (m *member) removal() <-chan error {
	if m == nil {
		return nil
	}
	return m.removed
}

// balanceModes are the values of cluster.balance.
var balanceModes = map[string]cluster.BalanceMode{"on": cluster.BalanceAll, "leaders": cluster.BalanceLeaders, "off": cluster.BalanceOff}

// handover gives this node's leaderships to other nodes.
func (m *member) handover(ctx context.Context) {
	if m == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 3*m.options.ElectionTimeout)
	defer cancel()
	m.node.Handover(ctx)
}

// close stops replication, after the server and before the broker.
func (m *member) close() error {
	if m == nil {
		return nil
	}
	return errors.Join(m.node.Close(), m.closeListener())
}

// closeListener closes listen.peer, unless the cluster package has done so.
func (m *member) closeListener() error {
	if err := m.listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
