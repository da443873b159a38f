package integration

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAnIdleBacklogIsNotReadUntilItExpires(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var reads atomic.Int64
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead {
					reads.Add(1)
				}
				return nil
			})
		}})
		c, ctx := b.Client(), t.Context()
		q := jobQueue(t, c, 3, client.Visibility(time.Hour))
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(ctx, client.Message{Topic: "jobs", TTL: 3 * time.Minute})
		require.NoError(t, err)
		require.NoError(t, c.CommitGroup(ctx, "abandoned", "jobs", map[uint32]uint64{0: 0}))
		startWorkers(t, q, 1, func(context.Context, *client.Delivery) error {
			<-ctx.Done()
			return nil
		})
		expiresInTwoMinutes := func(left uint64) {
			reads.Store(0)
			testenv.Sleep(time.Minute)
			require.Zero(t, reads.Load())
			testenv.Sleep(time.Minute + 2*activity.Interval)
			var o activity.Overview // unlike a description of the queue, it expires nothing itself
			require.NoError(t, raw.Of(c).Ask(ctx, protocol.OpOverview, "", nil, &o))
			require.Equal(t, left, o.Queues[0].Ready)
			require.Len(t, o.Groups, 1)
		}
		testenv.Sleep(time.Minute)
		expiresInTwoMinutes(2)

		testenv.Sleep(20 * time.Second)
		_, err = c.AlterTopic(ctx, "jobs", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 6 * 60_000}})
		require.NoError(t, err)
		testenv.Sleep(20 * time.Second)
		expiresInTwoMinutes(0)
	})
}
