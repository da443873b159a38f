package kafkatest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// program is a node or a gateway, which keeps its address when it starts again.
type program struct {
	name, addr string
	serve      func() *system.Server
	process    *system.Process
}

func (p *program) start() { p.process = p.serve().Process }

// cluster is three nodes and two gateways with the default configuration.
type cluster struct {
	t               *testing.T
	nodes, gateways []*program
	admin           *client.Client
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t}
	nodes := system.StartCluster(t, system.ClusterOptions{Flags: []string{"--cluster.secret_file", system.SecretFile(t, "the secret of the cluster")}})
	for i, n := range nodes {
		serve := func() *system.Server {
			n.Start(t)
			return n.Server
		}
		c.nodes = append(c.nodes, &program{name: fmt.Sprint("node ", i), addr: n.Client, serve: serve, process: n.Process})
	}
	var err error
	c.admin, err = client.Open(t.Context(), nodes.Clients())
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.admin.Close() }) // it has published nothing
	c.settle()
	kafka := []string{freeport.Reserve(t), freeport.Reserve(t)}
	for i, addr := range kafka {
		serve := func() *system.Server {
			return system.Serve(t, system.Gateway(t), "--addr", slices.Concat(nodes[i:], nodes[:i]).Clients(),
				"--kafka", addr, "--kafka-advertise", addr, "--kafka-gateways", strings.Join(kafka, ","))
		}
		c.gateways = append(c.gateways, &program{name: fmt.Sprint("gateway ", i), addr: addr, serve: serve})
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
