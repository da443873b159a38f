package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestGroupsThatDependOnOneZoneAreANoticeUntilTheyAreSpread(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		first := c.Nodes[0]
		create(t, c.Client(), "orders", 2)
		require.Zero(t, first.Status("").ZoneDependent, "two zones allow nothing better")
		require.Empty(t, health.Notices(first.Member.Stats()))

		c.NewNode().Start()
		c.Settle()
		s := first.Status("")
		require.Equal(t, 2, s.ZoneDependent)
		require.Equal(t, map[string]string{"orders/0": "a", "orders/1": "a"}, s.ZoneExamples)
		require.Equal(t, "a", s.Metadata.CriticalZone)
		require.Equal(t, "a", first.Status("orders").Partitions[0].CriticalZone)
		hidden, err := first.Member.Status(t.Context(), "", 0, func(string) bool { return false })
		require.NoError(t, err)
		require.Empty(t, hidden.ZoneExamples)
		require.Len(t, health.Notices(first.Member.Stats()), 2)
		require.Empty(t, first.Member.Problems())

		for _, n := range c.Nodes {
			n.Member.SetBalance(cluster.BalanceAll)
		}
		time.Sleep(5 * time.Minute)
		require.Empty(t, health.Notices(first.Member.Stats()))
	}, clustertest.Options{Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Zone, o.Balance = string("aabc"[n.Index]), cluster.BalanceOff
	}})
}
