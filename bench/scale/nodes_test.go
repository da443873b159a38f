//go:build soak && linux

// Package scale_test measures real broker processes: large backlogs, catching up, and cost by nodes and partitions. The
// commands and figures are in docs/operations/benchmarks.md.
package scale_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
)

var (
	binary = flag.String("binary", "", "the millrace to measure; default: built from this tree")
	logs   = flag.String("logs", "", "directory for the nodes' logs; default: discarded with their data")
)

const mib = 1 << 20

type node struct {
	*system.Server
	dir string
}

type cluster struct {
	b        *testing.B
	binary   string
	flags    []string
	maxPause time.Duration // between polls of the status
	nodes    []*node
	admin    *client.Client // of the first node, which never stops
}

func newCluster(b *testing.B, flags ...string) *cluster {
	c := &cluster{b: b, binary: *binary, flags: flags, maxPause: 50 * time.Millisecond}
	if c.binary == "" {
		c.binary = system.Binary(b)
	}
	return c
}

func startCluster(b *testing.B, nodes int, flags ...string) *cluster {
	c := newCluster(b, append(flags, "--peer", "127.0.0.1:0")...)
	for i := range nodes {
		n := &node{dir: b.TempDir()}
		c.nodes = append(c.nodes, n)
		if i == 0 {
			out, err := exec.Command(c.binary, "cluster", "init", "--data-dir", filepath.Join(n.dir, "data")).CombinedOutput()
			require.NoError(b, err, "%s", out)
		}
		c.start(n)
	}
	c.admin = c.open(c.nodes[0])
	c.awaitSync()
	return c
}

// start returns when the node serves clients.
func (c *cluster) start(n *node) {
	args := []string{"server", "--data-dir", filepath.Join(n.dir, "data"), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"}
	if n != c.nodes[0] {
		args = append(args, "--join", c.nodes[0].Peer)
	}
	cmd := exec.Command(c.binary, append(args, c.flags...)...)
	if *logs != "" {
		log, err := os.OpenFile(filepath.Join(*logs, fmt.Sprintf("node%d.log", slices.Index(c.nodes, n))), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
		require.NoError(c.b, err)
		defer log.Close()
		cmd.Stderr = log
	}
	n.Server = system.StartServer(c.b, cmd).Ready(c.b)
}

func (c *cluster) open(nodes ...*node) *client.Client {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.Client)
	}
	cl, err := client.Open(c.b.Context(), strings.Join(addrs, ","))
	require.NoError(c.b, err)
	c.b.Cleanup(func() { cl.Close() })
	return cl
}

func (c *cluster) create(topic string, partitions int) {
	_, err := c.admin.CreateTopic(c.b.Context(), topic, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: uint64(partitions)}}, true)
	require.NoError(c.b, err)
}

// await polls the cluster's status. It pauses for up to four times as long as a poll takes, so that it adds little load.
func (c *cluster) await(done func(*clusterinfo.Status) bool) {
	for deadline := time.Now().Add(system.Patience); ; {
		began := time.Now()
		s, err := clusterinfo.AskStatus(c.b.Context(), c.admin, "")
		if err == nil && done(s) {
			return
		}
		require.True(c.b, time.Now().Before(deadline), "status: %.2000s, error: %v", fmt.Sprintf("%+v", s), err)
		<-time.After(min(max(10*time.Millisecond, 4*time.Since(began)), c.maxPause))
	}
}

// awaitSync waits until every replica has caught up with a leader.
func (c *cluster) awaitSync() {
	c.await(func(s *clusterinfo.Status) bool {
		return len(s.Nodes) == len(c.nodes) && s.WithoutLeader+s.UnderReplicated == 0 &&
			!slices.ContainsFunc(s.Metadata.Replicas, func(r clusterinfo.Replica) bool { return !r.State.Current() })
	})
}

// stat returns the sum of a counter over the nodes.
func (c *cluster) stat(name string, nodes ...*node) (sum float64) {
	for _, n := range nodes {
		cl := c.open(n)
		stats, err := cl.Stats(c.b.Context())
		require.NoError(c.b, err)
		require.NoError(c.b, cl.Close())
		sum += float64(stats.Get(name))
	}
	return sum
}

func seconds(f func()) float64 {
	began := time.Now()
	f()
	return time.Since(began).Seconds()
}
