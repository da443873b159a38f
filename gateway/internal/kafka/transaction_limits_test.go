package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	core "github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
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

func TestTheSettingsOfTransactionsAreBrokerConfigs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, brokertest.Options{Broker: func(o *core.Options) { o.TransactionMaxTimeout = 2 * time.Hour }})
		p := e.rawProducer("flink", explicit)
		require.NoError(t, p.init(2*time.Hour))
		require.Equal(t, kerr.InvalidTransactionTimeout, p.init(3*time.Hour))
		asked := kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1",
			ConfigNames: []string{"transaction.max.timeout.ms", "transactional.id.expiration.ms"}}
		r := p.ask(&kmsg.DescribeConfigsRequest{Version: 3, Resources: []kmsg.DescribeConfigsRequestResource{asked}})
		configs := r.(*kmsg.DescribeConfigsResponse).Resources[0].Configs
		require.Len(t, configs, 2)
		require.Equal(t, []string{"7200000", "604800000"}, []string{*configs[0].Value, *configs[1].Value})
	})
}

func TestTheFirstFetchBehindATransactionHasTheHighWatermark(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			e := begin(t)
			e.createTopic("orders", 1)
			e.rawProducer("shop", implicit).write("a", "b", "c")
			requireFetched(t, e.socket().fetch(fetchAt(readCommitted, 0)), 0, 3)
		})
	}
}
