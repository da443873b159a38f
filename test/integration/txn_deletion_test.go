package integration

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestSourceIsNotDeletedDuringAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var blocked blocker
		c := clustertest.Start(t, clustertest.Options{
			Broker: func(o *broker.Options) { o.JournalBytes = -1 },
			Fault:  func(_ *clustertest.Node, op vfs.Op) error { return blocked.decide(op) },
		})
		cl := c.Nodes[0].Client()
		_, err := cl.EnsureTopic(t.Context(), "b", client.TopicReplicas(1)) // a node whose writes fail gives up its leaderships
		require.NoError(t, err)
		prepare(t, cl, 0)
		c.Settle()
		asked := c.Leader("b", 0) // so the successor is the third node, whose reply comes too late
		leader := c.Others(asked)[0]
		c.Transfer("", 0, c.Others(asked)[1])
		c.Transfer("in", 0, leader)
		blocked.Store(true)
		require.NoError(t, producer(t, cl).SendAtomic(t.Context(), to("in", "x"), to("b", "y")))

		deleted := make(chan error, 1)
		cl = asked.Client() // the connection of a client that has used the leader ends with that node
		go func() { deleted <- cl.DeleteTopic(t.Context(), "in") }()
		testenv.Sleep(2500 * time.Millisecond)
		require.Same(t, leader, c.Leader("in", 0))
		leader.Kill()
		require.ErrorContains(t, <-deleted, "a partition did not answer")
		_, err = cl.AlterTopic(t.Context(), "in", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: 3600_000}})
		require.NoError(t, err, "the refusal left the topic as it was")

		blocked.Store(false)
		c.Await("the share", func() bool { return statOf(t, c.Leader("in", 0).Broker, "transactions_pending") == 0 })
		require.NoError(t, cl.DeleteTopic(t.Context(), "in"))
		require.Equal(t, []string{"y"}, read(t, cl, "b"))
	})
}

func TestDeletingATopicWithALostPartition(t *testing.T) {
	for _, test := range []struct {
		name, target string
		refused      bool
	}{
		{"a source for another topic", "b", true},
		{"a source only for itself", "lone", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := clustertest.Start(t, clustertest.Options{})
				_, err := c.Client().EnsureTopic(t.Context(), "lone", client.TopicReplicas(1))
				require.NoError(t, err)
				c.Settle()
				lone := c.Leader("lone", 0)
				c.Transfer("", 0, c.Others(lone)[0])
				cl := c.Others(lone)[1].Client()
				require.NoError(t, producer(t, cl).SendAtomic(t.Context(), to("lone", "x"), to(test.target, "y")))
				lone.Kill()

				err = cl.DeleteTopic(t.Context(), "lone")
				if test.refused {
					require.ErrorIs(t, err, protocol.BadRequest)
					require.ErrorContains(t, err, "partition 0 of topic lone has no leader")
					err = cl.ForceDeleteTopic(t.Context(), "lone")
				}
				require.NoError(t, err)
				_, err = cl.DescribeTopic(t.Context(), "lone")
				require.ErrorIs(t, err, protocol.UnknownTopic)
			})
		})
	}
}

// The holds of a deletion end with a change of leader, so the mark in the metadata must stop the new leader.
func TestNewLeaderDecidesNothingForATopicThatIsBeingDeleted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		prepare(t, cl, 0)
		c.Settle()
		p := producer(t, cl, client.NoRetry())
		require.NoError(t, p.SendAtomic(t.Context(), to("in", "x"), to("b", "before")))
		info, err := cl.DescribeTopic(t.Context(), "in")
		require.NoError(t, err)
		require.NoError(t, c.Nodes[0].Member.Propose(t.Context(), meta.Command{MarkTopic: &meta.MarkTopic{ID: info.ID}}))
		c.Transfer("in", 0, c.Others(c.Leader("in", 0))[0])
		c.Settle()

		require.ErrorContains(t, p.SendAtomic(t.Context(), to("in", "x"), to("b", "after")), "is being deleted")
		_, err = cl.AlterTopic(t.Context(), "in", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 1000}})
		require.ErrorContains(t, err, "delete it again")
		_, err = c.Nodes[0].Member.BeginBackup(t.Context(), &adminwire.BackupRequest{Topics: []string{"in"}})
		require.NoError(t, err, "the topic still stores messages, so backups include it")
		require.NoError(t, cl.DeleteTopic(t.Context(), "in"))
		require.Equal(t, []string{"before"}, read(t, cl, "b"))
	})
}

func TestStandalonePartitionThatCannotBeOpenedMayHoldState(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var unreadable atomic.Bool
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if unreadable.Load() && strings.HasPrefix(op.Name, "topics/") && strings.Count(op.Name, "/") > 2 {
					return syscall.EACCES
				}
				return nil
			})
		}})
		c := b.Client()
		require.NoError(t, producer(t, c).SendAtomic(t.Context(), to("in", "x"), to("b", "y")))
		b.Stop()
		unreadable.Store(true)
		b.Restart(true)
		unreadable.Store(false)

		_, err := c.AlterTopic(t.Context(), "b", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}})
		require.ErrorContains(t, err, "may remember message IDs")
		require.ErrorContains(t, c.DeleteTopic(t.Context(), "in"), "may hold messages of decided transactions")
		require.NoError(t, c.DeleteTopic(t.Context(), "b"), "it was only a target")
		require.NoError(t, c.ForceDeleteTopic(t.Context(), "in"))
	})
}

func TestForceDiscardsPendingShares(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) {
		require.NoError(t, w.c.ForceDeleteTopic(t.Context(), "in"))
		testenv.Sleep(delay)
		require.Zero(t, statOf(t, w.Broker.Broker, "transaction_pending_bytes"))
	})
}
