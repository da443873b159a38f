package kafka

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// requireLarge polls for the records of batches that produceLarge has stored from an offset on.
func requireLarge(t *testing.T, consumer *kgo.Client, from, batches, size int) {
	t.Helper()
	want := numbers(from, from+3*batches, size/3)
	records := poll(t, consumer, len(want))
	require.Len(t, records, len(want))
	for i, r := range records {
		require.EqualValues(t, from+i, r.Offset)
		require.True(t, want[i] == string(r.Value), "the value at %d", r.Offset)
	}
}

func requireNoRecords(t *testing.T, consumer *kgo.Client, wait time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	for ctx.Err() == nil { // a poll may return early, without records
		require.Zero(t, consumer.PollFetches(ctx).NumRecords())
	}
}

// requireSentFromSegments checks that a node has copied exactly the records of the batches. The in-memory network has no
// sendfile, but a delivery that is read as frames would also count their headers.
func requireSentFromSegments(t *testing.T, n *clustertest.Node, batches [][]byte) {
	t.Helper()
	assert.EqualValues(t, len(slices.Concat(batches...))-len(batches)*recordsAt, nodeStat(n.Server, "bytes_copied"))
}

func TestBatchesFromSegmentsArriveOnceAndCommittedWhenTheLeaderIsKilled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size, batches = 100 << 10, 4
		var largeWrites [3]atomic.Int32 // by node
		e := startCluster(t, 0, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
			if (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) && op.Size > size {
				largeWrites[n.Index].Add(1)
			}
			return nil
		}})
		e.embedGateways()
		e.createTopic("orders", 1)
		first := e.cluster.Nodes[0]
		e.cluster.Transfer("orders", 0, first)
		testenv.Sleep(2 * probeInterval)

		var last lastGateways
		consumer := e.franz(kgo.ConsumeTopics("orders"), kgo.WithHooks(&last))
		var stored [][]byte
		var producer *socket
		exchange := func(through *clustertest.Node) (sent [][]byte) {
			from, g := 3*len(stored), e.gateways[through.Index]
			producer = e.socketTo(g)
			sent = producer.produceLarge(from, batches, size)
			requireLarge(t, consumer, from, batches, size)
			require.Equal(t, g.addr, last.read.Load())
			stored = append(stored, sent...)
			return sent
		}
		requireSentFromSegments(t, first, exchange(first))

		// The leader writes a batch that no follower gets.
		first.Isolate()
		written := largeWrites[first.Index].Load()
		producer.send(batchWith(numbers(1000, 1003, size/3)...).request())
		requireNoRecords(t, consumer, time.Second)
		require.Greater(t, largeWrites[first.Index].Load(), written)
		first.Kill()
		e.gateways[first.Index].kill()
		e.cluster.Heal()

		// The next leader sends from the segments that it has written as a follower, too.
		second := e.cluster.Leader("orders", 0)
		testenv.Sleep(2 * probeInterval)
		sent := exchange(second)
		requireSentFromSegments(t, second, sent)
		readAll := func() {
			late := e.franz(kgo.ConsumeTopics("orders"))
			defer late.Close()
			requireLarge(t, late, 0, len(stored), size)
		}
		readAll()
		requireSentFromSegments(t, second, slices.Concat(sent, stored))

		// Only a follower's gateway remains.
		e.gateways[second.Index].kill()
		testenv.Sleep(2 * probeInterval)
		exchange(e.cluster.Others(second)[0])
		requireNoRecords(t, consumer, 10*time.Second)
		consumer.Close()

		// The first leader has replaced its uncommitted batch when it leads again.
		first.Start()
		e.gateways[first.Index].restart()
		e.cluster.Settle()
		e.cluster.Transfer("orders", 0, first)
		testenv.Sleep(2 * probeInterval)
		readAll()
		requireSentFromSegments(t, first, stored)
	})
}
