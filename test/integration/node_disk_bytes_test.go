package integration

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The old data: enough for a checkpoint and two scan points. A message has twice the size from which flushes get no
// zeros, because preallocation may run before or after the latest flush and so miscount the flushes by one.
const messages, size = 105, 200_000

// diskBytes counts what one node reads and writes.
type diskBytes struct{ read, written atomic.Int64 }

func (d *diskBytes) count(op vfs.Op) error {
	switch op.Kind {
	case vfs.OpRead:
		d.read.Add(max(0, min(op.Size, messages*size-op.Pos))) // not the preallocated space, which only a real disk can skip
	case vfs.OpWrite, vfs.OpWritev:
		d.written.Add(op.Size)
	}
	return nil
}

// measuredNodes is a standalone broker or a cluster.
type measuredNodes struct {
	disks   []diskBytes
	client  func(...client.Option) *client.Client
	restart func(clean bool)
}

func measuredStandalone(t *testing.T) measuredNodes {
	disks := make([]diskBytes, 1)
	b := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true, Broker: func(o *broker.Options) {
		o.FS, o.JournalBytes = vfs.Fault(o.FS, disks[0].count), 0
	}})
	return measuredNodes{disks, b.Client, b.Restart}
}

func measuredCluster(t *testing.T) measuredNodes {
	disks := make([]diskBytes, 3)
	c := clustertest.Start(t, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error { return disks[n.Index].count(op) }})
	return measuredNodes{disks, c.Client, func(clean bool) {
		for _, n := range c.Nodes {
			if clean {
				n.Stop()
			} else {
				n.Kill()
			}
		}
		for _, n := range c.Nodes {
			n.Start()
		}
		c.Settle()
	}}
}

// requireAtMost limits the bytes of each node since the previous call.
func (m measuredNodes) requireAtMost(t *testing.T, what string, read, written int64) {
	t.Helper()
	for i := range m.disks {
		r, w := m.disks[i].read.Swap(0), m.disks[i].written.Swap(0)
		t.Logf("%s: node %d read %d bytes and wrote %d", what, i, r, w)
		require.LessOrEqual(t, r, read, "bytes read for %s", what)
		require.LessOrEqual(t, w, written, "bytes written for %s", what)
	}
}

func TestDiskBytesOfAQueueWithAnIdempotentProducer(t *testing.T) {
	for name, start := range map[string]func(*testing.T) measuredNodes{"standalone": measuredStandalone, "cluster": measuredCluster} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				m := start(t)
				c := m.client()
				_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: (messages + 1) * size}}, false)
				require.NoError(t, err)
				p, err := c.NewProducer()
				require.NoError(t, err)
				send := func(n, size int, pause time.Duration) {
					value := []byte(strings.Repeat("x", size))
					for range n {
						_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: value})
						require.NoError(t, err)
						testenv.Sleep(pause)
					}
				}
				work := func(subscription string) {
					q, err := c.Queue("t", subscription, client.Prefetch(1))
					require.NoError(t, err)
					for d, err := range q.Deliveries(t.Context()) {
						require.NoError(t, err)
						require.NoError(t, d.Ack(t.Context()))
						break
					}
				}
				send(messages, size, 4*time.Millisecond)
				m.requireAtMost(t, "publishing", 3*messages*size, messages*size*11/10)
				work("old")
				send(12, 1, time.Second) // the log never becomes idle

				m.restart(false)
				send(1, 1, 0)
				work("old")
				m.requireAtMost(t, "a start after kill -9", 12<<20, 8<<20)

				send(2, size, 0) // seals the segment
				m.restart(true)
				work("old")
				work("new")
				m.requireAtMost(t, "the first old jobs", 8<<20, 8<<20)
				for record, err := range c.Read(t.Context(), "t", client.From(protocol.At(90)), client.Until(protocol.At(91))) {
					require.NoError(t, err)
					require.Len(t, record.Value, size)
				}
				m.requireAtMost(t, "one old message", 4<<20, 8<<20)
			})
		})
	}
}
