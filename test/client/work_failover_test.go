package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestStoppingWorkerSettlesInAPartitionThatHadNoLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		p := pressedTopic(t, cluster.Client(), client.TopicPartitions(3), client.TopicReplicas(1))
		p.queue("q")
		p.mustSend(1, "job")
		down := cluster.Leader("t", 1)
		q, err := cluster.Others(down)[0].Client().Queue("t", "q", client.NoCreate(), client.DrainTimeout(time.Hour))
		require.NoError(t, err)

		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var settled error
		require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			down.Kill()
			testenv.Sleep(10 * time.Second) // the worker continues with the other partitions
			stop()
			testenv.Sleep(time.Second)
			down.Start()
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
			defer cancel()
			settled = d.Ack(ctx)
			return nil
		}))
		require.NotErrorIs(t, settled, context.DeadlineExceeded)
		if settled != nil {
			require.ErrorIs(t, settled, protocol.LeaseLost)
		}
	})
}
