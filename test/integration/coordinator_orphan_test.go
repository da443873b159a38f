package integration

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestOnlyATransactionThatNoCoordinatorEndsIsInDoubt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		create(t, cl, 1, "a")
		var running txn.Producer
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnInit, "running",
			&txn.Init{Timeout: time.Hour}, &running))
		c.Settle()
		leader := c.Leader("a", 0)
		topic, err := leader.Broker.Topic("a")
		require.NoError(t, err)
		overdue := txn.Delivery{Source: txn.Source{Topic: 1}, Parcels: []txn.Parcel{
			{Serial: 1, Frames: (&txn.Begin{Producer: txn.Producer{ID: 1}, Owner: "lost"}).Frame()},
			{Serial: 2, Frames: (&txn.Begin{Producer: txn.Producer(running)}).Frame()},
		}}
		require.NoError(t, topic.Partitions()[0].Transactions().Receive(t.Context(), &overdue))
		add := txn.Add{Producer: running, Partitions: []txn.Partition{{Topic: "a"}}}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnAdd, "running", &add, nil))

		requireOneDoubt := func() {
			testenv.Sleep(time.Minute)
			for _, n := range c.Others(leader) {
				doubts, err := manage.TransactionDoubts(t.Context(), raw.Of(n.Client()))
				require.NoError(t, err)
				require.Len(t, doubts, 1)
				require.Equal(t, "lost", doubts[0].ID)
			}
			require.EqualValues(t, 1, statOf(t, c.Leader("a", 0).Broker, "transactional_in_doubt"))
		}
		requireOneDoubt()
		leader.Kill()
		requireOneDoubt()
	})
}

func TestATransactionWhoseEndIsOnItsWayIsNotInDoubt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "a", client.TopicReplicas(1))
		require.NoError(t, err)
		begin(t, transactionalProducer(t, c.Client(), "x"), "a1")
		info, err := c.Client().DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		target := c.Leader("a", 0)
		other := c.Others(target)[0].Broker
		m := txn.Inquiry{Producer: txn.Producer{ID: info.ProducerID, Epoch: info.Epoch}, In: txn.Target{Topic: "a", ID: other.LocalTopic("a").ID}}
		willEnd := func() bool {
			testenv.Sleep(90 * time.Second)
			encoded, err := other.CallCoordinator(t.Context(), &txn.Call{Opcode: txn.OpInquire, ID: "x", Args: m.AppendTo(nil)})
			require.NoError(t, err)
			var reply txn.InquiryReply
			require.NoError(t, reply.Decode(encoded))
			return reply.WillEnd
		}
		target.Kill()
		require.True(t, willEnd())
		target.Start()
		require.False(t, willEnd())
		require.Zero(t, statOf(t, target.Broker, "transactional_in_doubt"))
	})
}
