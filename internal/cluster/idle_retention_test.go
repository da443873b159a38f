package cluster_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestPartitionStopsWritingOnceRetentionHasEmptiedIt(t *testing.T) {
	var segments atomic.Int64
	countSegments := func(_ *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".wal") {
			segments.Add(1)
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Client()
		_, err := cl.EnsureTopic(t.Context(), "orders", client.TopicRetention(time.Second))
		require.NoError(t, err)
		_, err = cl.CreateSubscription(t.Context(), "orders", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		publish(t, cl, "orders", 0, 3)
		testenv.Sleep(45 * time.Second)
		before := segments.Load()
		testenv.Sleep(45 * time.Second)
		require.Equal(t, before, segments.Load())

		publish(t, cl, "orders", 3, 4)
		testenv.Sleep(30 * time.Second)
		info, err := cl.DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)
		require.EqualValues(t, 4, info.Partitions[0].Start, "retention continues with the next message")
	}, clustertest.Options{Fault: countSegments})
}
