//go:build soak && linux

package scale_test

import (
	"flag"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
)

var (
	rest   = flag.Duration("rest", 25*time.Second, "wait before idle cost is measured, until idle logs are closed")
	period = flag.Duration("period", 10*time.Second, "length of the measurement of idle cost; an idle group sends a heartbeat every 10 s")
)

// BenchmarkCost measures empty partitions with three replicas. Figures of one node are those of the busiest.
func BenchmarkCost(b *testing.B) {
	for _, nodes := range []int{3, 5} {
		for _, partitions := range []int{100, 1000, 10_000} {
			b.Run(fmt.Sprintf("nodes=%d/partitions=%d", nodes, partitions), func(b *testing.B) { cost(b, nodes, partitions) })
		}
	}
}

func cost(b *testing.B, nodes, partitions int) {
	c := startCluster(b, nodes)
	c.maxPause = max(c.maxPause, time.Duration(partitions)*100*time.Microsecond)
	report := func(value float64, unit string) {
		b.Logf("%.2f %s", value, unit)
		b.ReportMetric(value, unit)
	}
	b.ReportMetric(0, "ns/op")
	report(seconds(func() {
		for i := 0; i < partitions; i += 1000 {
			c.create(fmt.Sprint("idle-", i), min(1000, partitions-i))
			c.awaitSync()
		}
	}), "create-s")

	<-time.After(*rest)
	usage := func() (list []gauge.Usage) {
		for _, n := range c.nodes {
			u, err := gauge.ReadUsage(n.Cmd.Process.Pid)
			require.NoError(b, err)
			list = append(list, u)
		}
		return list
	}
	sent, before := c.stat("cluster_peer_bytes", c.nodes...), usage()
	<-time.After(*period)
	var cpu time.Duration
	var peak int64
	var descriptors int
	for i, u := range usage() {
		open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", c.nodes[i].Cmd.Process.Pid))
		require.NoError(b, err)
		cpu, peak, descriptors = max(cpu, u.CPU-before[i].CPU), max(peak, u.RSSPeak), max(descriptors, len(open))
	}
	report(100*cpu.Seconds()/period.Seconds(), "idle-cpu-%")
	report(float64(peak)/mib, "peak-MiB")
	report(float64(descriptors), "descriptors")
	report((c.stat("cluster_peer_bytes", c.nodes...)-sent)/float64(nodes)/period.Seconds()/1024, "sent-KiB/s/node")

	last := c.nodes[nodes-1]
	report(seconds(func() {
		last.Kill()
		c.await(func(s *clusterinfo.Status) bool { return s.WithoutLeader == 0 && !s.Nodes[nodes-1].Up })
	}), "failover-s")
	report(seconds(func() { c.start(last); c.awaitSync() }), "recover-s")
	report(seconds(func() {
		c.nodes[1].Signal(b, syscall.SIGTERM)
		require.Zero(b, c.nodes[1].Wait(b))
	}), "stop-s")
	report(seconds(func() { c.start(c.nodes[1]); c.awaitSync() }), "start-s")
	report(c.stat("cluster_peer_disconnects", c.nodes[0])-2, "false-alarms")
}
