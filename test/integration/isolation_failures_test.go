package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestLeadersReturnLateOnlyToANodeThatKeepsFailing(t *testing.T) {
	for _, fault := range []struct {
		name  string
		begin func(*clustertest.Node)
		held  bool
	}{
		{"killed", (*clustertest.Node).Kill, true},
		{"frozen", (*clustertest.Node).Freeze, true},
		{"stopped", (*clustertest.Node).Stop, false},
	} {
		t.Run(fault.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				balance := func(_ *clustertest.Node, o *cluster.Options) { o.Balance = cluster.BalanceLeaders }
				c := clustertest.Start(t, clustertest.Options{Cluster: balance})
				_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicPartitions(6))
				require.NoError(t, err)
				c.Settle()
				victim := c.Nodes[2]
				leaders := func() int { return c.Nodes[0].Status("").Nodes[victim.Index].Leaders }
				interrupt := func() {
					fault.begin(victim)
					testenv.Sleep(5 * time.Second)
					c.Heal()
					if !victim.Running() {
						victim.Start()
					}
					testenv.Sleep(35 * time.Second)
				}

				interrupt()
				require.Equal(t, 2, leaders(), "after the first time")
				interrupt()
				if fault.held {
					require.Zero(t, leaders())
					require.Contains(t, c.Nodes[0].Status("").Balancing,
						"leaders wait for "+victim.Addr+" (failed repeatedly, and must stay up for 2 more minutes);")
					interrupt()
					testenv.Sleep(3 * time.Minute)
					require.Zero(t, leaders(), "the third failure doubles the time")
					testenv.Sleep(40 * time.Second)
				}
				require.Equal(t, 2, leaders())
			})
		})
	}
}

func TestLagOfADeadLeaderCountsFromTheElection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		producer, err := c.Client().NewProducer()
		require.NoError(t, err)
		publish := func(n int) {
			for range n {
				_, err := producer.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0)})
				require.NoError(t, err)
			}
		}
		publish(100)
		dead := c.Leader("t", 0)
		before := dead.Status("t").Partitions[0].Commit
		dead.Kill()
		publish(5)

		after := c.Leader("t", 0).Status("t").Partitions[0]
		lags := map[adminwire.State]uint64{}
		for _, r := range after.Replicas {
			lags[r.State] = r.Lag
		}
		require.Equal(t, after.Commit-before, lags[adminwire.Down])
	})
}
