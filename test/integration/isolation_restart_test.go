package integration

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/seeded"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

// Flushes take time only in the runtime of package seeded:
//
//	go run ./test/sim/seeded/gotest -v -run RollingRestart ./test/isolation
func TestRollingRestartDelaysNothingForLong(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 160
		var slow atomic.Bool
		flush := func(_ *clustertest.Node, op vfs.Op) error {
			if slow.Load() && (op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir) {
				time.Sleep(30 * time.Millisecond)
			}
			return nil
		}
		s := startIsolationSite(t, func(o *cluster.Options) { o.Balance = cluster.BalanceAll }, flush)
		s.create(queues, client.TopicPartitions(partitions))
		slow.Store(seeded.Active())
		load := waits.New(t, partitions)
		s.consume(load)
		load.Publish(s.client(), 100*time.Millisecond)
		testenv.Sleep(2 * time.Second)
		for _, n := range s.Nodes {
			t.Log(time.Now().Format(time.StampMilli), "stopping node", n.Index)
			n.Stop()
			testenv.Sleep(time.Second)
			t.Log(time.Now().Format(time.StampMilli), "starting node", n.Index)
			n.Start()
			s.serveAPI(n)
			s.Settle()
		}
		s.Await("the last node to get its leaders back", func() bool {
			testenv.Sleep(time.Second)
			for _, n := range s.Nodes[0].Status("").Nodes {
				if n.Leaders < partitions/4 {
					return false
				}
			}
			return true
		})
		load.Finish(waits.All)
		load.Check(waits.All, 2*time.Second)
	})
}

func TestWorkerLeavesAStoppingNodeWithItsRunningJob(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client() // it connects to the first node, which forwards
		producer, err := cl.NewProducer()
		require.NoError(t, err)
		publish := func() {
			_, err := producer.Send(t.Context(), client.Message{Topic: "t"})
			require.NoError(t, err)
			testenv.Sleep(time.Second)
		}
		publish()
		c.Transfer("t", 0, c.Nodes[1])
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		var started atomic.Int32
		finish := make(chan struct{})
		go func() {
			_ = q.Work(t.Context(), 3, func(context.Context, *client.Delivery) error { // it ends with the test
				started.Add(1)
				<-finish
				return nil
			})
		}()
		testenv.Sleep(time.Second)

		stopped := make(chan error)
		go func() { stopped <- c.Nodes[0].TryStop() }()
		testenv.Sleep(time.Second)
		publish()
		assert.EqualValues(t, 2, started.Load(), "the second job does not wait for the first")
		assert.NoError(t, <-stopped)
		testenv.Sleep(10 * time.Second)
		close(finish)
		testenv.Sleep(time.Second)
		info, err := cl.DescribeSubscription(t.Context(), "t", "q")
		require.NoError(t, err)
		require.EqualValues(t, 2, info.Counts.Acked)
		require.EqualValues(t, 2, started.Load(), "no job ran twice")
	})
}
