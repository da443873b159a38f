package peer

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

var costTable = ScaleTable{"nodes | partitions | creating them | idle CPU, of a core | peak memory | descriptors | sent by an idle node | " +
	"all have a leader after `kill -9` of a node | in sync after its restart | a node stops on SIGTERM | in sync after its start",
	[]func(*trial) string{cost(3, 10_000)}}

// members is a cluster whose first node never stops. The trial's admin is a client of that node.
type members struct {
	*trial
	*Nodes
	cluster  *millraceCluster
	maxPause time.Duration // between polls of the status
}

func clusterRow(size int, row func(*members) string) func(*trial) string {
	return func(t *trial) string {
		c := &millraceCluster{size: size}
		defer c.Stop()
		must(c.Start(t.dir))
		m := &members{t, &c.nodes, c, 50 * time.Millisecond}
		t.admin = m.open(0)
		m.awaitSync()
		return row(m)
	}
}

func (m *members) open(node int) *client.Client {
	return get(m.cluster.open(m.cluster.clients[node]))
}

func (m *members) await(done func(*adminwire.Status) bool) {
	m.until(m.maxPause, func() bool {
		s, err := adminwire.AskStatus(m.ctx, raw.Of(m.admin), "")
		return err == nil && done(s)
	})
}

// awaitSync waits until every replica has caught up with a leader.
func (m *members) awaitSync() {
	m.await(func(s *adminwire.Status) bool {
		return len(s.Nodes) == len(m.Processes) && s.WithoutLeader+s.UnderReplicated == 0 && !slices.ContainsFunc(s.Nodes, isDown) &&
			!slices.ContainsFunc(s.Metadata.Replicas, func(r adminwire.Replica) bool { return !r.State.Current() })
	})
}

func isDown(n adminwire.Node) bool { return !n.Up }

// kill returns when all partitions have a leader again.
func (m *members) kill(node int) {
	m.Processes[node].end(syscall.SIGKILL)
	m.await(func(s *adminwire.Status) bool { return s.WithoutLeader == 0 && slices.ContainsFunc(s.Nodes, isDown) })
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
	return clusterRow(nodes, func(m *members) string {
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
