package overload

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var (
	program    = flag.String("program", "", "measure this millrace binary instead of the tree's")
	profileDir = flag.String("profiles", "", "write a CPU profile of each measurement to this directory")
)

// sizes are the usual number of topics or groups, and ten times that.
var sizes = []int{1000, 10_000}

// brokers is a standalone broker or the nodes of a cluster.
type brokers []*system.Node

// eachLayout runs a benchmark for a standalone broker and for three nodes.
func eachLayout(b *testing.B, run func(b *testing.B, nodes brokers)) {
	for _, count := range []int{1, 3} {
		b.Run(fmt.Sprint("nodes=", count), func(b *testing.B) { run(b, startBrokers(b, count)) })
	}
}

func startBrokers(b *testing.B, count int) brokers {
	flags := []string{"--log.level", "warn", "--limits.topics", "20000", "--limits.connections", "15000"}
	nodes := brokers(system.StartCluster(b, system.ClusterOptions{Nodes: count, Program: *program, Flags: flags}))
	nodes.awaitInSync(b)
	return nodes
}

// client returns a client that prefers one node, and knows the others.
func (nodes brokers) client(b *testing.B, first int) *client.Client {
	first %= len(nodes)
	c, err := client.Open(b.Context(), system.Cluster(slices.Concat(nodes[first:], nodes[:first])).Clients())
	require.NoError(b, err)
	b.Cleanup(func() { _ = c.Close() }) // its node may have been killed
	return c
}

// awaitInSync waits until every replica of a cluster is in sync.
func (nodes brokers) awaitInSync(b *testing.B) {
	if len(nodes) == 1 {
		return
	}
	c := nodes.client(b, 0)
	behind := func(r adminwire.Replica) bool { return !r.State.Current() }
	system.Await(b, "the replicas", func() bool {
		s, err := adminwire.AskStatus(b.Context(), raw.Of(c), "")
		if err != nil || len(s.Metadata.Replicas) != len(nodes) || slices.ContainsFunc(s.Metadata.Replicas, behind) {
			return false
		}
		return s.WithoutLeader+s.UnderReplicated == 0
	})
}

// coordinator returns the index of the node that coordinates the groups.
func (nodes brokers) coordinator(b *testing.B) int {
	if len(nodes) == 1 {
		return 0
	}
	s, err := adminwire.AskStatus(b.Context(), raw.Of(nodes.client(b, 0)), "")
	require.NoError(b, err)
	i := system.Cluster(nodes).Index(s.Metadata.Leader)
	require.GreaterOrEqual(b, i, 0, "the metadata has no leader")
	return i
}

// cpuTime returns the CPU time that the processes have used.
func (nodes brokers) cpuTime(b *testing.B) (sum time.Duration) {
	const schedulerClock = 2 // CPUCLOCK_SCHED, as clock_getcpuclockid(3) selects it
	for _, n := range nodes {
		var used unix.Timespec
		require.NoError(b, unix.ClockGettime(int32(^n.Cmd.Process.Pid<<3|schedulerClock), &used))
		sum += time.Duration(used.Nano())
	}
	return sum
}

// cost returns the CPU time that the processes use while work runs.
func (nodes brokers) cost(b *testing.B, what string, work func()) time.Duration {
	if *profileDir != "" {
		name := strings.ReplaceAll(b.Name(), "/", "-") + "-" + what
		done := make(chan error, 1)
		go func() { done <- saveProfile(nodes[0], filepath.Join(*profileDir, name)) }()
		defer func() { require.NoError(b, <-done) }()
	}
	before := nodes.cpuTime(b)
	work()
	return nodes.cpuTime(b) - before
}

// saveProfile records the next five seconds of a node.
func saveProfile(n *system.Node, file string) error {
	response, err := http.Get("http://" + n.HTTP + "/debug/pprof/profile?seconds=5")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	profile, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	return os.WriteFile(file, profile, 0o600)
}

// idlePercent returns the share of a core that the processes use without a request. It is the median of three periods,
// because the logs that were written last are flushed and closed once, during one of them.
func (nodes brokers) idlePercent(b *testing.B) float64 {
	const period = 6 * time.Second
	var costs []time.Duration
	for range 3 {
		costs = append(costs, nodes.cost(b, "idle", func() { time.Sleep(period) }))
	}
	slices.Sort(costs)
	return 100 * costs[1].Seconds() / period.Seconds()
}
