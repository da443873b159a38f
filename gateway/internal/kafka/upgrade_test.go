package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/cluster/peer"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
)

func TestAHeldUpgradeIsNamedInRefusalsAndStoresNoNullHeaders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		hold := meta.AssumedLevel
		e := startCluster(t, 1, clustertest.Options{Cluster: func(_ *clustertest.Node, o *cluster.Options) {
			o.Build = peer.Build{Level: meta.CurrentLevel, Hold: hold}
		}})
		e.createTopic("orders", 1)
		hold = 0
		for _, n := range e.cluster.Nodes[:2] {
			n.Stop()
			n.Start()
			e.cluster.Settle()
		}
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[0])
		holder, c := e.cluster.Nodes[2], e.franz(kgo.ConsumeTopics("orders"))
		roundTrip := func() []kgo.RecordHeader {
			require.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Headers: []kgo.RecordHeader{{Key: "a"}}}).FirstErr())
			return poll(t, c, 1)[0].Headers
		}
		require.Equal(t, []kgo.RecordHeader{{Key: "a", Value: []byte{}}}, roundTrip())
		altered, err := kadm.NewClient(c).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "min.compaction.lag.ms", Value: new("1")}}, "orders")
		require.NoError(t, err)
		require.Contains(t, altered[0].ErrMessage, "the upgrade is held on node "+holder.Addr)

		holder.Stop()
		holder.Start()
		testenv.Sleep(settingsAge)
		require.Equal(t, []kgo.RecordHeader{{Key: "a"}}, roundTrip())
	})
}
