package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol/access"
)

func TestATransactionAboveMaxBacklogCommitsAndTheNextOneWaits(t *testing.T) {
	inBothDialects(t, func(t *testing.T, e *env, d dialect) {
		e.createTopic("orders", 1, client.TopicMaxBacklog(1))
		p := e.rawProducer("shop", d)
		p.write("a")
		p.write("b")
		require.NoError(t, p.finish(true))
		require.NoError(t, p.add(partitionName{"orders", 0})[0])
		require.Equal(t, kerr.NotEnoughReplicas, p.result(p.request("c")))
		require.Equal(t, []string{"a", "b"}, e.settled())
	})
}

// ownAssignor makes a group whose members the partitions do not know.
type ownAssignor struct{ kgo.GroupBalancer }

func (ownAssignor) ProtocolName() string { return "own" }

// The partition cannot tell whether the member waits for these transactions, with input from other partitions.
func TestTransactionsGoOnWhileAMemberKeepsTheirTopicFull(t *testing.T) {
	for _, balancer := range []kgo.GroupBalancer{kgo.RangeBalancer(), ownAssignor{kgo.RangeBalancer()}} {
		testenv.Run(t, func(t *testing.T) {
			e := startCluster(t, 1)
			e.createTopic("orders", 1, client.TopicMaxBacklog(1))
			earlier := e.rawProducer("earlier", implicit)
			earlier.write("input")
			require.NoError(t, earlier.hold("", -1, 0))
			require.NoError(t, earlier.finish(true))

			poll(t, e.franz(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.Balancers(balancer), kgo.DisableAutoCommit()), 1)
			p := e.franz(kgo.TransactionalID("shop"))
			for range 3 {
				require.NoError(t, p.BeginTransaction())
				require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("output")}).FirstErr())
				require.NoError(t, p.EndTransaction(t.Context(), kgo.TryCommit))
			}
		})
	}
}

func TestATransactionEndsWhileItsUserIsAboveAQuota(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		_, err := g.native.PutUser(t.Context(), "ann", access.UserChange{Roles: new(access.RoleProducer), Quotas: &access.Quotas{Bytes: 1}})
		require.NoError(t, err)
		g.cluster.Settle()
		p := g.franz(withSCRAM("ann", annsPassword), kgo.TransactionalID("shop"), kgo.TransactionTimeout(10*time.Second))
		require.NoError(t, p.BeginTransaction())
		require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("it uses up the quota of a minute")}).FirstErr())
		require.NoError(t, p.EndTransaction(t.Context(), kgo.TryCommit))
		require.Len(t, g.settled(), 1)
	})
}
