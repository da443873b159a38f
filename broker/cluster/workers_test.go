package cluster_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// One worker is connected to the first node, and each node leads one of its partitions.
func TestAWorkersCreditPoolSpansLeaders(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		cl := c.Nodes[0].Client()
		create(t, cl, "jobs", 3)
		c.Settle()
		for i, n := range c.Nodes {
			c.Transfer("jobs", uint32(i), n)
		}
		c.Settle()
		p, err := cl.NewProducer()
		require.NoError(t, err)
		add := func(partition uint32, n int, lane client.Lane) {
			for range n {
				require.NoError(t, p.Async(client.Message{Topic: "jobs", Partition: client.Partition(partition), Lane: lane}, nil))
			}
			require.NoError(t, p.Flush(t.Context()))
		}
		counts := func() protocol.QueueCounts {
			info, err := cl.DescribeSubscription(t.Context(), "jobs", "w")
			require.NoError(t, err)
			return info.Counts
		}
		add(0, 5, client.Background)
		add(1, 5, client.Background)
		add(2, 3, client.Critical)

		q, err := cl.Queue("jobs", "w", client.StrictLanes())
		require.NoError(t, err)
		started, finish := make(chan *client.Delivery), make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		var done sync.WaitGroup
		defer done.Wait()
		defer cancel()
		done.Go(func() {
			_ = q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
				select {
				case started <- d:
				case <-ctx.Done():
				}
				select {
				case <-finish:
				case <-ctx.Done():
				}
				return nil
			})
		})
		// job runs the next job for a second.
		job := func(lane client.Lane, meanwhile func()) {
			t.Helper()
			select {
			case d := <-started:
				require.Equal(t, lane, d.Lane, "%v", d)
				require.Equal(t, 1, d.Attempt, "%v", d)
			case <-time.After(time.Minute):
				t.Fatal("no job started")
			}
			meanwhile()
			testenv.Sleep(time.Second)
			require.EqualValues(t, 1, counts().Leased)
			finish <- struct{}{}
		}
		for range 3 {
			job(client.Critical, func() {})
		}
		job(client.Background, func() { add(1, 1, client.High) })
		job(client.High, func() {})
		for range 9 {
			job(client.Background, func() {})
		}

		testenv.Sleep(time.Second)
		c.Nodes[2].Kill()
		c.Leader("jobs", 2)
		add(2, 1, client.Normal)
		job(client.Normal, func() {})
		testenv.Sleep(time.Second)
		require.Equal(t, protocol.QueueCounts{Accepted: 15, Acked: 15}, counts())
	})
}
