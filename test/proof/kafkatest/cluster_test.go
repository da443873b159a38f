package kafkatest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// program is a node or a gateway, which keeps its address when it starts again.
type program struct {
	t          *testing.T
	name, addr string
	command    []string
	process    *system.Process
}

func (p *program) start() {
	p.process = system.Serve(p.t, p.command[0], p.command[1:]...).Process
}

// cluster is three nodes and two gateways with the default configuration.
type cluster struct {
	t               *testing.T
	nodes, gateways []*program
	admin           *client.Client
}

func startCluster(t *testing.T) *cluster {
	// The processes have a loopback address of their own, so that no other program takes a port while its owner is down.
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	addrs := system.FreeAddrs(t, host, 8)
	clients, peers, kafka := addrs[:3], addrs[3:6], addrs[6:]
	c, dir, binary := &cluster{t: t}, t.TempDir(), system.Binary(t)
	secret := filepath.Join(dir, "secret")
	require.NoError(t, os.WriteFile(secret, []byte("the secret of the cluster at "+host), 0o600))
	out, err := exec.Command(binary, "cluster", "init", "--data-dir", filepath.Join(dir, "0")).CombinedOutput()
	require.NoError(t, err, "%s", out)
	for i, addr := range clients {
		c.nodes = append(c.nodes, &program{t: t, name: fmt.Sprint("node ", i), addr: addr, command: []string{binary, "server",
			"--data-dir", filepath.Join(dir, fmt.Sprint(i)), "--listen", addr, "--http", "off", "--peer", peers[i], "--cluster.secret_file", secret,
			"--join", strings.Join(slices.Delete(slices.Clone(peers), i, i+1), ",")}})
		c.nodes[i].start()
	}
	c.admin, err = client.Open(t.Context(), strings.Join(clients, ","))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.admin.Close() }) // it has published nothing
	c.settle()
	for i, addr := range kafka {
		c.gateways = append(c.gateways, &program{t: t, name: fmt.Sprint("gateway ", i), addr: addr, command: []string{system.Gateway(t),
			"--addr", strings.Join(slices.Concat(clients[i:], clients[:i]), ","), "--kafka", addr, "--kafka-advertise", addr, "--kafka-gateways", strings.Join(kafka, ",")}})
		c.gateways[i].start()
	}
	return c
}

// await calls try until it succeeds.
func await(t *testing.T, what string, try func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), system.Patience)
	defer cancel()
	for err := try(ctx); err != nil; err = try(ctx) {
		if ctx.Err() != nil || t.Failed() {
			t.Fatalf("still waiting for %s: %v", what, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// settle waits until all nodes are up and all replicas are in sync.
func (c *cluster) settle() {
	await(c.t, "all replicas to be in sync", func(ctx context.Context) error {
		s, err := adminwire.AskStatus(ctx, raw.Of(c.admin), "")
		if err == nil && (len(s.Nodes) < len(c.nodes) || slices.ContainsFunc(s.Nodes, func(n adminwire.Node) bool { return !n.Up }) ||
			len(s.Metadata.Replicas) < len(c.nodes) || s.WithoutLeader+s.UnderReplicated+s.Moving > 0) {
			err = fmt.Errorf("%+v", s)
		}
		return err
	})
}

// leader returns the leader of the group that choose picks.
func (c *cluster) leader(choose func(*adminwire.Status) adminwire.Partition) (leader *program) {
	await(c.t, "a leader", func(ctx context.Context) error {
		s, err := adminwire.AskStatus(ctx, raw.Of(c.admin), topic)
		if err != nil {
			return err
		}
		addr := choose(s).Leader
		i := slices.IndexFunc(c.nodes, func(n *program) bool { return n.addr == addr })
		if i < 0 {
			return fmt.Errorf("%+v", s)
		}
		leader = c.nodes[i]
		return nil
	})
	return leader
}
