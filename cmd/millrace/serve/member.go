package serve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/node/member"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// join opens listen.peer and makes the node a member of its cluster, with the cluster's options taken from cfg. For a
// standalone broker it only checks that the data directory is not a member's.
func (r *running) join(ctx context.Context, cfg *config.Config, to *node.Options) (err error) {
	disk := r.disk
	enrolled, seeds := cluster.IsMember(disk), cfg.Cluster.Seeds()
	if err := cluster.CheckIdentity(disk); err != nil {
		return fmt.Errorf("data directory %s: %w", cfg.Storage.DataDir, err)
	}
	if err := checkMembership(cfg, enrolled); err != nil {
		return cli.WithCode(cli.ExitConfig, err)
	}
	if cfg.Listen.Peer == "off" {
		return nil
	}
	// Build the member's options from the configuration.
	m := &member.Member{
		Options: cluster.Options{Disk: disk, Seeds: seeds, Auth: cfg.Security.AuthOn(), ElectionTimeout: cfg.Cluster.ElectionTimeout,
			CopyRate: cfg.Cluster.CopyRate, AdaptiveCopy: cfg.Origin("cluster.copy_rate").Source == config.SourceDefault,
			ScrubInterval: cfg.Cluster.ScrubInterval, Log: to.Broker.Log, Fail: r.fail},
		Listen: func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		Advertise: func(actual net.Addr) string {
			return advertised(cfg.Cluster.AdvertiseClient, cfg.Listen.Client, actual)
		},
	}
	o := &m.Options
	build := r.build
	o.Build = peer.Build{Release: strings.TrimSuffix(build.Version+"+"+build.Revision, "+"), Level: meta.CurrentLevel}
	if o.Build.Hold, err = meta.HoldLevel(to.Broker.UpgradeHold); err != nil {
		return err
	}
	// Both callbacks stop the process. An error that is sent here becomes its result.
	o.Duplicate = func(cause error) { r.removed <- cause }
	o.Removed = func(expected bool) {
		if expected {
			r.removed <- nil
		} else {
			r.removed <- cluster.ErrRemoved
		}
	}
	o.Balance = balanceModes[cfg.Cluster.Balance]
	if cfg.Cluster.Zone != "none" {
		o.Zone = cfg.Cluster.Zone
	}
	o.Secrets, o.TLS = r.files.secrets, r.files.peerTLS()
	o.TLSOptional = cfg.Cluster.TLSMode == "optional"
	// Open the listener for other nodes, and join.
	if m.Listener, err = m.Listen(cfg.Listen.Peer); err != nil {
		return fmt.Errorf("listen.peer: cannot listen at %s: %w; name another address with --peer", cfg.Listen.Peer, err)
	}
	o.Peer = advertised(cfg.Cluster.AdvertisePeer, cfg.Listen.Peer, m.Listener.Addr())
	if cfg.Cluster.Bootstrap == "on" {
		m.Bootstrap = func() error { return createFirstAdmin(cfg, &to.Broker) }
	}
	r.member, r.peerAddr = m, m.Listener.Addr().String()
	return m.Join(ctx, to)
}

// checkMembership refuses a configuration that contradicts whether the data directory belongs to a cluster.
func checkMembership(cfg *config.Config, enrolled bool) error {
	seeds := cfg.Cluster.Seeds()
	switch dir := cfg.Storage.DataDir; {
	case cfg.Listen.Peer == "off" && enrolled:
		return fmt.Errorf("data directory %s belongs to a member of a cluster: name the address for the other nodes with --peer", dir)
	case cfg.Listen.Peer == "off" && len(seeds) > 0:
		return errors.New("cluster.join is set: name the address for the other nodes with --peer")
	case cfg.Listen.Peer == "off":
		return nil
	case !enrolled && len(seeds) == 0:
		return fmt.Errorf("listen.peer is set, but data directory %s belongs to no cluster: join one with --join ADDRESS, also to replace a member that lost its data; or found a new one with: millrace cluster init --data-dir %[1]s", dir)
	}
	return nil
}

// advertised returns the address that others should dial. With the setting auto, that is the listener's address. A
// configured host name is kept, because its IP address may change, and a wildcard address is replaced by the machine's
// name.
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

// balanceModes are the values of cluster.balance.
var balanceModes = map[string]cluster.BalanceMode{"on": cluster.BalanceAll, "leaders": cluster.BalanceLeaders, "off": cluster.BalanceOff}
