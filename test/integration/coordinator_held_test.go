package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestInitAndAbortWaitForEarlierCommits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "a", client.TopicReplicas(1))
		require.NoError(t, err)
		commit(t, transactionalProducer(t, c.Client(), "first"), "a1", "a2")
		c.Settle()
		var target *clustertest.Node
		for _, n := range c.Nodes {
			if topic, err := n.Broker.Topic("a"); err == nil && topic.Partitions()[0].PartLog().Unavailable() == nil {
				target = n
			}
		}
		require.NotNil(t, target)
		cl := c.Others(target)[0].Client()
		const id = "x"
		var held txn.Producer
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnInit, id, &txn.Init{Timeout: time.Minute}, &held))
		offsets := txn.Offsets{Producer: held, Group: "g", Items: []txn.Offset{{Partition: txn.Partition{Topic: "a"}, Offset: 2}}}
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnOffsets, id, &offsets, nil))

		target.Kill()
		testenv.Sleep(10 * time.Second) // the coordinator may need a new leader
		require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnEnd, id, &txn.EndRequest{Producer: held, Commit: true, RaiseEpoch: true}, &held))
		err = raw.Of(cl).Ask(t.Context(), protocol.OpTxnEnd, id,
			&txn.EndRequest{Producer: held, RaiseEpoch: true}, &held)
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		err = raw.Of(cl).Ask(t.Context(), protocol.OpTxnInit, id, &txn.Init{Timeout: time.Minute}, &held)
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		for i := range 2 * coordinators { // other IDs do not wait
			transactionalProducer(t, cl, fmt.Sprint(i))
		}
		replaceProducerIDs(t, c.Others(target))
		for range 2 {
			err = raw.Of(cl).Ask(t.Context(), protocol.OpTxnInit, id, &txn.Init{Timeout: time.Minute}, &held)
			require.ErrorIs(t, err, protocol.UnknownOutcome, "the commit of the former producer ID is still pending")
		}

		target.Start()
		transactionalProducer(t, cl, id)
		topic, err := target.Broker.Topic("a")
		require.NoError(t, err)
		at, _ := topic.Partitions()[0].Groups().Committed("g")
		require.EqualValues(t, 2, at)
	})
}

// replaceProducerIDs gives every transactional ID a new producer ID, as a restore or the end of its epochs does.
func replaceProducerIDs(t *testing.T, nodes []*clustertest.Node) {
	for _, n := range nodes {
		topic := n.Broker.AppliedTopic(txn.Topic)
		for _, p := range topic.Partitions() {
			if part := p.Core; part.PartLog().Unavailable() == nil {
				_, err := part.Coordinator().FenceRestored(t.Context())
				require.NoError(t, err)
			}
		}
	}
}

func TestAbortOfAnEmptyTransactionWaitsForTheLastCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Latency: func() time.Duration { return 5 * time.Millisecond }})
		cl := c.Client()
		create(t, cl, 1, "a")
		p := transactionalProducer(t, cl, "x")
		commit(t, p, "a1")
		tx := begin(t, p)
		require.NoError(t, tx.CommitOffset("g", "a", 0, 1))
		topic, err := c.Leader("a", 0).Broker.Topic("a")
		require.NoError(t, err)
		require.NoError(t, tx.Commit(t.Context()))
		require.NoError(t, begin(t, p).Abort(t.Context()))
		at, _ := topic.Partitions()[0].Groups().Committed("g")
		require.EqualValues(t, 1, at)
	})
}

func TestReaderAtTheStableOffsetLearnsThatItsPartitionIsClosing(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		begin(t, transactionalProducer(t, c, "x"), "a1")
		topic, err := b.Broker.Topic("a")
		require.NoError(t, err)
		part := topic.Partitions()[0].Core
		stretch := part.Reader().Stretch(false)
		cursor, err := stretch.Seek(0)
		require.NoError(t, err)
		part.Reject(protocol.NotLeader)
		_, err = stretch.NextCommitted(&cursor, protocol.NoStop, 1<<20)
		require.ErrorIs(t, err, protocol.NotLeader)
	})
}

func TestFullDiskDoesNotKeepAnEndBehindABegin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startCoordinators(t, clustertest.Options{Standalone: true})
		node, cl := c.Nodes[0], c.Client()
		create(t, cl, 1, "a")
		begin(t, transactionalProducer(t, cl, "x", client.TransactionTimeout(time.Hour)), "a1")
		topic, err := node.Broker.Topic("a")
		require.NoError(t, err)
		part := topic.Partitions()[0].Core
		open := part.Tracker().List()[0].Producer

		node.Disk.SetSpace(1<<20, 1<<30)
		c.Await("the broker to notice the full disk", func() bool { return node.Broker.Health().DiskFull })
		// The records of a coordinator on a node that has space.
		require.NoError(t, part.Transactions().Receive(t.Context(), &txn.Delivery{Source: txn.Source{Topic: 99}, Parcels: []txn.Parcel{
			{Serial: 1, Frames: (&txn.Begin{Producer: txn.Producer{ID: 7}, Owner: "y"}).Frame()},
			{Serial: 2, Frames: (&txn.End{Producer: open, Commit: true, NextEpoch: open.Epoch}).Frame()},
		}}))
		require.Equal(t, []string{"a1"}, readIsolated(t, cl, "a"))
	})
}

func TestChainBehindAnOpenTransactionIsNotCancelledInVain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		// Maintenance may forget the chain's recent links. A client then finds the current job by its status.
		c := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.Upkeep = -1 }}).Client()
		q, err := c.Queue("a", "q")
		require.NoError(t, err)
		_, err = q.Ensure(t.Context())
		require.NoError(t, err)
		p := transactionalProducer(t, c, "x", client.TransactionTimeout(time.Hour))
		commit(t, p, "a0")
		tx := begin(t, p, "a1")

		working, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		_ = q.Work(working, 1, func(ctx context.Context, d *client.Delivery) error { // it ends with its context
			assert.NoError(t, d.Then(ctx, client.Message{Value: []byte("a2")}))
			return nil
		})
		status, err := q.Status(t.Context(), client.JobAt(0, 0))
		require.NoError(t, err)
		require.True(t, status.Continued)
		first := &jobwire.Selection{Name: "q", Offsets: []uint64{0}}
		var report jobwire.Report
		err = raw.Of(c).Ask(t.Context(), protocol.OpMessageCancel, "a", first, &report)
		require.ErrorIs(t, err, protocol.Throttled, "%+v", report)

		require.NoError(t, tx.Abort(t.Context()))
		testenv.Sleep(time.Second)
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpMessageCancel, "a", first, &report))
		require.True(t, report.Items[0].Done)
	})
}

func TestARepeatedAbortCompletesOneThatFailed(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		tx := begin(t, p, "a1")
		commit(t, transactionalProducer(t, c, "y"), "a2")
		b.Fail("TXN_END", 1, protocol.Denied)
		require.ErrorIs(t, tx.Abort(t.Context()), protocol.Denied)
		require.Empty(t, readIsolated(t, c, "a"))
		require.NoError(t, tx.Abort(t.Context()))
		require.Equal(t, []string{"a2"}, readIsolated(t, c, "a"))
	})
}
