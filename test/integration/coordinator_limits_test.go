package integration

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// requireQuota requires that a message fails for good because of a setting, which aborts its transaction.
func requireQuota(t *testing.T, tx *client.Transaction, value, setting string) {
	t.Helper()
	_, err := tx.Send(t.Context(), message(value))
	require.ErrorIs(t, err, protocol.Quota)
	require.ErrorContains(t, err, setting)
	require.ErrorIs(t, tx.Commit(t.Context()), client.ErrTransactionAborted)
}

func TestTransactionsThatFillTheMemoryBudgetEnd(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		x, y := begin(t, p), begin(t, transactionalProducer(t, c, "y"))
		memory := b.Broker.Runtime().Memory
		for memory.Bytes(budget.OpenTransactions) <= 64<<10 { // a partition may always have that much
			for _, tx := range []*client.Transaction{x, y} {
				_, err := tx.Send(t.Context(), message("a"))
				require.NoError(t, err)
			}
		}
		memory.SetLimit(memory.Used())
		requireQuota(t, x, "a", budget.Setting)
		require.NoError(t, y.Commit(t.Context()))
		testenv.Sleep(time.Second)
		require.Less(t, memory.Bytes(budget.OpenTransactions), int64(64<<10))
	})
}

func TestTransactionEndsWithoutMemoryForItsCoordinator(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		commitOffset(t, p, "a", 0, "a1")
		x, y := begin(t, p, "a2"), begin(t, transactionalProducer(t, c, "y"), "a3")
		b.Broker.Runtime().Memory.SetLimit(1)
		requireQuota(t, y, "b1", budget.Setting)
		require.NoError(t, x.CommitOffset("g", "a", 0, 1))
		require.NoError(t, x.Commit(t.Context()), "it has the partition already")
		require.Equal(t, []string{"a1", "a2"}, readIsolated(t, c, "a"))
	})
}

func TestIdleIDsMakeRoomForTheirCoordinatorsPartitions(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "oldest")
		memory := b.Broker.Runtime().Memory
		memory.SetLimit(memory.Used() + 64<<10)
		for id := 0; raw.Of(c).Ask(t.Context(), protocol.OpTxnInit, fmt.Sprint(id), &txn.Init{Timeout: time.Minute}, nil) == nil; id++ {
			require.Less(t, id, 1000)
		}
		b.Advance(time.Hour)
		commit(t, p, "a1", "b1")
	})
}

func TestTransactionsEndOnAFullDisk(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startCoordinators(t, clustertest.Options{Standalone: true})
		node, cl := c.Nodes[0], c.Client()
		create(t, cl, 1, "a", "b")
		_, err := cl.EnsureTopic(t.Context(), "r", client.TopicRetention(time.Second), client.TopicSegmentAge(time.Second))
		require.NoError(t, err)
		commit(t, transactionalProducer(t, cl, "x"), "b1")
		complete := begin(t, transactionalProducer(t, cl, "x", client.TransactionTimeout(time.Hour)), "a1")
		holding := begin(t, transactionalProducer(t, cl, "y", client.TransactionTimeout(time.Hour)), "r1")
		testenv.Sleep(30 * time.Second)
		node.Disk.SetSpace(1<<20, 1<<30)
		c.Await("the broker to notice the full disk", func() bool { return node.Broker.Health().DiskFull })

		require.NoError(t, complete.CommitOffset("g", "b", 0, 1))
		require.NoError(t, complete.Commit(t.Context()))
		require.Equal(t, []uint64{1}, committed(t, node.Broker, "b"))
		requireQuota(t, holding, "a2", "retention_bytes")
		require.Equal(t, []string{"a1"}, readIsolated(t, cl, "a"))
		topic, err := node.Broker.Topic("r")
		require.NoError(t, err)
		c.Await("retention", func() bool { return topic.Partitions()[0].PartLog().Start() == 1 })
	})
}

func TestTimeoutAndRetentionAreSettings(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		long := client.TransactionTimeout(3 * time.Hour)
		_, err := c.NewTransactionalProducer(t.Context(), "x", long)
		require.ErrorContains(t, err, "transactions.max_timeout")

		b.Broker.Reconfigure(broker.Live{TransactionMaxTimeout: 3 * time.Hour, TransactionIDRetention: time.Hour})
		transactionalProducer(t, c, "idle")
		tx := begin(t, transactionalProducer(t, c, "x", long), "a1")
		b.Advance(2 * time.Hour)
		testenv.Sleep(time.Minute)
		require.NoError(t, tx.Commit(t.Context()))
		_, err = c.DescribeTransaction(t.Context(), "idle")
		require.ErrorIs(t, err, protocol.UnknownTransaction)
	})
}

func TestAUserLeavesMemoryForTheIDsOfOthers(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, _ *client.Client) {
		node, args := b.Broker, (&txn.Init{Timeout: time.Minute}).AppendTo(nil)
		initAs := func(user string, n int) error {
			_, err := node.CallCoordinator(t.Context(), &txn.Call{Opcode: protocol.OpTxnInit, ID: fmt.Sprint(user, n), User: user, Args: args})
			return err
		}
		require.NoError(t, initAs("payments", 0))
		memory := b.Broker.Runtime().Memory
		memory.SetLimit(memory.Used() + 256<<10)
		var err error
		for n := range 1000 {
			err = initAs("flink", n)
		}
		require.ErrorIs(t, err, protocol.Quota)
		require.NoError(t, initAs("payments", 1))
	})
}

func TestHealthWarnsBeforeACoordinatorRefusesIDs(t *testing.T) {
	soak.Exhaustive(t)
	standalone(t, func(t *testing.T, b *brokertest.Broker, _ *client.Client) {
		node, args := b.Broker, (&txn.Init{Timeout: time.Minute}).AppendTo(nil)
		var ids []string
		for n := 0; len(ids) < txnidstate.CrowdedIDs; n++ {
			if id := fmt.Sprint(n); txn.CoordinatorOf(id, coordinators) == 0 {
				ids = append(ids, id)
			}
		}
		initID := func(id string) error {
			_, err := node.CallCoordinator(t.Context(), &txn.Call{Opcode: protocol.OpTxnInit, ID: id, User: "flink", Args: args})
			return err
		}
		require.NoError(t, initID(ids[0]))
		require.Empty(t, node.Warnings())
		require.NoError(t, errors.Join(concurrent.Errors(ids, 256, initID)...))
		require.Contains(t, fmt.Sprint(node.Warnings()), "24576 of the 32768 transactional IDs")
	})
}
