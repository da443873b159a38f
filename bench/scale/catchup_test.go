//go:build soak && linux

package scale_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
)

var backlog = flag.Int("backlog", 1024, "MiB that the returning node lacks")

// BenchmarkCatchUp starts a node whose replicas lack all of a topic. Without a limit it compares the rate with that of
// the disk. With the default limit it compares the latency of live messages with their latency afterwards.
func BenchmarkCatchUp(b *testing.B) {
	for _, partitions := range []int{1, 200} {
		b.Run(fmt.Sprintf("limit=off/partitions=%d", partitions), func(b *testing.B) {
			c := startBehind(b, partitions, "--cluster.copy_rate", "0")
			before := diskRate(b)
			rate := c.catchUp()
			disk := (before + diskRate(b)) / 2
			b.ReportMetric(disk, "disk-MiB/s")
			b.ReportMetric(rate/disk, "of-disk")
		})
		b.Run(fmt.Sprintf("limit=default/partitions=%d", partitions), func(b *testing.B) {
			c := startBehind(b, partitions)
			c.p99(func() { <-time.After(time.Second) }) // opens the partitions
			during := c.p99(func() { c.catchUp() })
			after := c.p99(func() { <-time.After(4 * time.Second) })
			b.ReportMetric(c.p99(func() { writePlain(b, 64) }), "p99-plain-write-ms")
			b.ReportMetric(during, "p99-ms")
			b.ReportMetric(after, "p99-after-ms")
			b.ReportMetric(during/after, "p99-ratio")
		})
	}
}

// startBehind returns three nodes, of which the last was killed before the backlog was written.
func startBehind(b *testing.B, partitions int, flags ...string) *cluster {
	c := startCluster(b, 3, append(flags, "--cluster.balance", "off")...) // transfers count as elections
	c.create("bulk", partitions)
	c.awaitSync()
	c.nodes[2].Kill()
	c.await(func(s *clusterinfo.Status) bool { return s.WithoutLeader == 0 && !s.Nodes[2].Up })
	p, err := c.admin.NewProducer()
	require.NoError(b, err)
	value := make([]byte, 1024)
	var batch client.Batch
	for i := range *backlog * 16 {
		for range 64 {
			require.NoError(b, batch.Add(nil, value))
		}
		require.NoError(b, p.AsyncBatch("bulk", uint32(i%partitions), &batch, nil))
	}
	require.NoError(b, p.Flush(b.Context()))
	syscall.Sync()
	return c
}

// catchUp starts the last node, waits until it is in sync, and returns its rate in MiB per second.
func (c *cluster) catchUp() float64 {
	b, others := c.b, c.nodes[:2]
	elections := c.stat("cluster_elections", others...)
	c.start(c.nodes[2])
	rate := float64(*backlog) / seconds(c.awaitSync)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(rate, "MiB/s")
	b.ReportMetric(c.stat("cluster_elections", c.nodes...)-elections, "elections")
	var peaks []float64
	for _, n := range c.nodes {
		u, err := gauge.ReadUsage(n.Cmd.Process.Pid)
		require.NoError(b, err)
		peaks = append(peaks, float64(u.RSSPeak)/mib)
	}
	b.ReportMetric(peaks[2], "follower-MiB")
	b.ReportMetric(max(peaks[0], peaks[1]), "leader-MiB")
	return rate
}

// p99 publishes while f runs, and returns that percentile of the latency in milliseconds. Each of four producers sends
// a message with a random key every 4 ms, and waits for its acknowledgement.
func (c *cluster) p99(f func()) float64 {
	ctx, stop := context.WithCancel(c.b.Context())
	var producers sync.WaitGroup
	defer producers.Wait()
	defer stop()
	latencies := make([][]time.Duration, 4)
	cl := c.open(c.nodes[0]) // a request for the status delays other replies on its connection
	for i := range latencies {
		p, err := cl.NewProducer()
		require.NoError(c.b, err)
		producers.Go(func() {
			for tick := time.Tick(4 * time.Millisecond); ctx.Err() == nil; <-tick {
				began := time.Now()
				if _, err := p.Send(c.b.Context(), client.Message{Topic: "bulk", Key: fmt.Append(nil, rand.Int()), Value: make([]byte, 100)}); err != nil {
					c.b.Error(err)
					return
				}
				latencies[i] = append(latencies[i], time.Since(began))
			}
		})
	}
	f()
	stop()
	producers.Wait()
	all := slices.Concat(latencies...)
	slices.Sort(all)
	return all[len(all)*99/100].Seconds() * 1000
}

// diskRate writes as much as the backlog to one file, syncs it once, and returns MiB per second.
func diskRate(b *testing.B) float64 {
	f, err := os.Create(filepath.Join(b.TempDir(), "plain"))
	require.NoError(b, err)
	defer f.Close()
	block := slices.Repeat([]byte{1}, mib)
	return float64(*backlog) / seconds(func() {
		for range *backlog {
			_, err := f.Write(block)
			require.NoError(b, err)
		}
		require.NoError(b, f.Sync())
	})
}

// writePlain writes and syncs 256 KiB at a time for 4 s. The nodes share one disk, so this shows what any writer of that
// rate does to their latency.
func writePlain(b *testing.B, mibPerSecond int) {
	f, err := os.Create(filepath.Join(b.TempDir(), "plain"))
	require.NoError(b, err)
	defer f.Close()
	block, tick := slices.Repeat([]byte{1}, mib/4), time.Tick(time.Second/time.Duration(4*mibPerSecond))
	for range 16 * mibPerSecond {
		<-tick
		_, err := f.Write(block)
		require.NoError(b, err)
		require.NoError(b, f.Sync())
	}
}
