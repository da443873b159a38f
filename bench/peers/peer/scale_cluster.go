package peer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
)

var costTable = ScaleTable{"nodes | partitions | creating them | idle CPU, of a core | peak memory | descriptors | sent by an idle node | " +
	"all have a leader after `kill -9` of a node | in sync after its restart | a node stops on SIGTERM | in sync after its start",
	[]func(*trial) string{cost(3, 1000), cost(3, 10_000), cost(5, 1000), cost(5, 10_000)}}

var catchUpTable = ScaleTable{"partitions | limit | rate | effect | peak memory of a node | elections",
	[]func(*trial) string{unlimitedCatchUp(1), unlimitedCatchUp(200), limitedCatchUp(1), limitedCatchUp(200)}}

// members is a cluster whose first node never stops. The trial's admin is a client of that node.
type members struct {
	*trial
	*Nodes
	cluster  *millraceCluster
	maxPause time.Duration // between polls of the status
}

func clusterRow(size int, flags []string, row func(*members) string) func(*trial) string {
	return func(t *trial) string {
		c := &millraceCluster{millracePeer: newMillrace(), size: size, flags: flags}
		defer c.Stop()
		must(c.Start(Strongest, t.dir))
		m := &members{t, &c.nodes, c, 50 * time.Millisecond}
		t.admin = m.open(0)
		m.awaitSync()
		return row(m)
	}
}

func (m *members) open(node int) *client.Client {
	return get(m.cluster.openAt(m.cluster.clients[node], true))
}

func (m *members) await(done func(*clusterinfo.Status) bool) {
	m.until(m.maxPause, func() bool {
		s, err := clusterinfo.AskStatus(m.ctx, m.admin, "")
		return err == nil && done(s)
	})
}

// awaitSync waits until every replica has caught up with a leader.
func (m *members) awaitSync() {
	m.await(func(s *clusterinfo.Status) bool {
		return len(s.Nodes) == len(m.Processes) && s.WithoutLeader+s.UnderReplicated == 0 && !slices.ContainsFunc(s.Nodes, isDown) &&
			!slices.ContainsFunc(s.Metadata.Replicas, func(r clusterinfo.Replica) bool { return !r.State.Current() })
	})
}

func isDown(n clusterinfo.Node) bool { return !n.Up }

// kill returns when all partitions have a leader again.
func (m *members) kill(node int) {
	m.Processes[node].end(syscall.SIGKILL)
	m.await(func(s *clusterinfo.Status) bool { return s.WithoutLeader == 0 && slices.ContainsFunc(s.Nodes, isDown) })
}

// restart returns the seconds until the node is in sync.
func (m *members) restart(node int) float64 {
	must(m.Start(node))
	return seconds(m.awaitSync)
}

// sum adds up a counter of the first n nodes.
func (m *members) sum(name string, n int) (sum int) {
	for node := range n {
		c := m.open(node)
		sum += m.stat(c, name)
		must(c.Close())
	}
	return sum
}

func (m *members) highest(of func(*Process) int) (n int) {
	for _, p := range m.Processes {
		n = max(n, of(p))
	}
	return n
}

func cost(nodes, partitions int) func(*trial) string {
	return clusterRow(nodes, nil, func(m *members) string {
		n := m.scaled(partitions)
		m.maxPause = max(m.maxPause, time.Duration(n)*100*time.Microsecond)
		creating := seconds(func() {
			for i := 0; i < n; i += 1000 {
				m.create(fmt.Sprint("idle-", i), min(1000, n-i))
				m.awaitSync()
			}
		})
		m.sleep(restTime)
		before, began := m.sum("cluster_peer_bytes", nodes), time.Now()
		idle := fmt.Sprintf("%.1f %% | %d MiB | %d", m.idleCPU(m.Processes...), m.highest((*Process).peakMiB), m.highest((*Process).descriptors))
		sent := float64(m.sum("cluster_peer_bytes", nodes)-before) / float64(nodes) / time.Since(began).Seconds()
		failover := seconds(func() { m.kill(nodes - 1) })
		recovery := m.restart(nodes - 1)
		stop := seconds(func() { m.Processes[1].end(syscall.SIGTERM) })
		return fmt.Sprintf("%d | %d | %.1f s | %s | %.0f KiB/s | %.1f s | %.1f s | %.1f s | %.1f s", nodes, n, creating, idle, sent/1024, failover, recovery, stop, m.restart(1))
	})
}

const catchUpMiB = 256

// catchUpRow publishes a backlog while the last of three nodes is down. effect calls catchUp, which restarts that node and
// returns its rate in MiB per second.
func catchUpRow(partitions int, limit string, flags []string, effect func(m *members, catchUp func() float64) string) func(*trial) string {
	flags = append(flags, "--cluster.balance", "off") // transfers count as elections
	return clusterRow(3, flags, func(m *members) string {
		n, size := m.scaled(partitions), m.scaled(catchUpMiB)
		m.create("bulk", n)
		m.awaitSync()
		m.kill(2)
		p, value := get(m.admin.NewProducer()), make([]byte, 1024)
		var batch client.Batch
		for i := range size * 16 {
			for range 64 {
				must(batch.Add(nil, value))
			}
			must(p.AsyncBatch("bulk", uint32(i%n), &batch, nil))
		}
		must(p.Flush(m.ctx))
		syscall.Sync()
		elections := m.sum("cluster_elections", 2)
		var rate float64
		text := effect(m, func() float64 {
			must(errors.Join(m.Start(2), listening(m.cluster.clients[2], time.Minute)))
			m.open(2) // waits until the node serves clients
			rate = float64(size) / seconds(m.awaitSync)
			return rate
		})
		return fmt.Sprintf("%d | %s | %.0f MiB/s | %s | %d MiB | %d", n, limit, rate, text, m.highest((*Process).peakMiB), m.sum("cluster_elections", 3)-elections)
	})
}

func unlimitedCatchUp(partitions int) func(*trial) string {
	return catchUpRow(partitions, "none", []string{"--cluster.copy_rate", "0"}, func(m *members, catchUp func() float64) string {
		before, rate, after := m.diskRate(), catchUp(), m.diskRate()
		return fmt.Sprintf("%.2f of the rate of a plain write", 2*rate/(before+after))
	})
}

func limitedCatchUp(partitions int) func(*trial) string {
	return catchUpRow(partitions, "default", nil, func(m *members, catchUp func() float64) string {
		m.p99(func() { m.sleep(time.Second) }) // opens the partitions
		during := m.p99(func() { catchUp() })
		return fmt.Sprintf("live p99 of %.1f ms, and %.1f ms afterwards", during, m.p99(func() { m.sleep(4 * time.Second) }))
	})
}

// p99 publishes while f runs, and returns that percentile of the latency in milliseconds. Each of four producers sends
// a message with a random key every 4 ms, and waits for its acknowledgement.
func (m *members) p99(f func()) float64 {
	ctx, stop := context.WithCancel(m.ctx)
	defer stop()
	var producers sync.WaitGroup
	latencies, errs := make([][]time.Duration, 4), make([]error, 4)
	c := m.open(0) // a request for the status delays other replies on its connection
	for i := range latencies {
		p := get(c.NewProducer())
		producers.Go(func() {
			for tick := time.Tick(4 * time.Millisecond); latencies[i] == nil || ctx.Err() == nil && errs[i] == nil; <-tick {
				began := time.Now()
				_, errs[i] = p.Send(m.ctx, client.Message{Topic: "bulk", Key: fmt.Append(nil, rand.Int()), Value: make([]byte, 100)})
				latencies[i] = append(latencies[i], time.Since(began))
			}
		})
	}
	f()
	stop()
	producers.Wait()
	must(errors.Join(errs...))
	all := slices.Concat(latencies...)
	slices.Sort(all)
	return all[len(all)*99/100].Seconds() * 1000
}

// diskRate writes as much as the backlog to one file, syncs it once, and returns MiB per second.
func (m *members) diskRate() float64 {
	f, block, size := get(os.CreateTemp(m.dir, "plain")), slices.Repeat([]byte{1}, mib), m.scaled(catchUpMiB)
	defer f.Close()
	return float64(size) / seconds(func() {
		for range size {
			get(f.Write(block))
		}
		must(f.Sync())
	})
}
