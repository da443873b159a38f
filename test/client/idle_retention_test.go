package client_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestPartitionStopsWritingOnceRetentionHasEmptiedIt(t *testing.T) {
	requireIdleUnderRetention(t, 2, client.NoRetain())
}

func TestPartitionStopsWritingWhileAQueueKeepsItsJobs(t *testing.T) {
	requireIdleUnderRetention(t, 0)
}

// requireIdleUnderRetention checks that an idle partition gains no segments, and where it starts after two messages.
func requireIdleUnderRetention(t *testing.T, start uint64, queue ...client.QueueOption) {
	testenv.Run(t, func(t *testing.T) {
		var segments atomic.Int64
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".wal") {
					segments.Add(1)
				}
				return nil
			})
		}}).Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicRetention(time.Second))
		require.NoError(t, err)
		_, err = controlledQueue(t, c, "t", queue...).Ensure(t.Context())
		require.NoError(t, err)
		sendWithKey(t, c, client.Message{Value: []byte("first")})
		testenv.Sleep(time.Minute)
		before := segments.Load()
		testenv.Sleep(time.Minute)
		require.Equal(t, before, segments.Load())

		sendWithKey(t, c, client.Message{Value: []byte("second")})
		testenv.Sleep(time.Minute)
		info, err := c.DescribeTopic(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, start, info.Partitions[0].Start)
	})
}
