package integration

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// blocker refuses writes to the log of topic b while it is on.
type blocker struct{ atomic.Bool }

func (b *blocker) decide(op vfs.Op) error {
	if b.Load() && strings.HasPrefix(op.Name, "topics/b.") && strings.HasSuffix(op.Name, ".wal") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
		return syscall.ENOSPC
	}
	return nil
}

// pendingWorld is a broker on which the transaction g0 is decided, and has reached topic a but not b.
type pendingWorld struct {
	*brokertest.Broker
	c       *client.Client
	blocked blocker
}

func withPending(t *testing.T, test func(*testing.T, *pendingWorld), options ...client.TopicOption) {
	testenv.Run(t, func(t *testing.T) {
		w := new(pendingWorld)
		w.Broker = testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS, o.JournalBytes = vfs.Fault(o.FS, w.blocked.decide), -1 }})
		w.c = w.Client()
		prepare(t, w.c, 1)
		_, err := w.c.EnsureTopic(t.Context(), "in", options...)
		require.NoError(t, err)
		w.blocked.Store(true)
		for b, err := range group(t, w.c).Batches(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, b.CommitAndSend(t.Context(), producer(t, w.c), results("g0")...))
			break
		}
		require.Equal(t, valuesOf("g0")[:2], read(t, w.c, "a", "b"))
		require.EqualValues(t, 1, statOf(t, w.Broker.Broker, "transactions_pending"))
		test(t, w)
	})
}

// completes unblocks topic b, and requires that the transaction arrives once.
func (w *pendingWorld) completes(t *testing.T) {
	w.blocked.Store(false)
	for range 2 {
		testenv.Sleep(5 * time.Second)
		require.Equal(t, valuesOf("g0"), read(t, w.c, "a", "b"))
		require.Zero(t, statOf(t, w.Broker.Broker, "transaction_pending_bytes"))
		w.Restart(false)
	}
	at, err := w.c.Committed(t.Context(), "g", "in", 0)
	require.NoError(t, err)
	require.EqualValues(t, 1, at[0].Committed)
}

func (w *pendingWorld) start(t *testing.T) uint64 {
	info, err := w.c.DescribeTopic(t.Context(), "in")
	require.NoError(t, err)
	return info.Partitions[0].Start
}

// Guarantee: a committed transaction is completed.
func TestPendingTransactionOutlivesItsRecord(t *testing.T) {
	for name, c := range map[string]struct {
		options []client.TopicOption
		remove  func(*testing.T, *pendingWorld)
	}{
		"checkpoint": {nil, func(_ *testing.T, w *pendingWorld) { w.Restart(true) }},
		"trim": {nil, func(t *testing.T, w *pendingWorld) {
			_, err := w.c.TrimTopic(t.Context(), "in", 0, protocol.End, false)
			require.NoError(t, err)
			require.EqualValues(t, 1, w.start(t))
		}},
		"retention": {[]client.TopicOption{client.TopicRetention(20 * time.Second), client.TopicSegmentAge(10 * time.Second)}, func(t *testing.T, w *pendingWorld) {
			require.NoError(t, w.c.DeleteSubscription(t.Context(), "in", "q"))
			testenv.Sleep(time.Minute)
			require.EqualValues(t, 1, w.start(t))
		}},
		"compaction": {[]client.TopicOption{client.TopicCleanup(protocol.CleanupCompact), client.TopicDeleteRetention(time.Second)}, func(t *testing.T, w *pendingWorld) {
			require.NoError(t, w.c.DeleteSubscription(t.Context(), "in", "q"))
			for p, i := producer(t, w.c), 0; i < 2; i++ {
				require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "in", Key: []byte("k"), Value: make([]byte, 1000)}))
			}
			for range 2 { // the second removes the records whose grace has passed
				_, err := w.c.CompactTopic(t.Context(), "in", 0)
				require.NoError(t, err)
				testenv.Sleep(5 * time.Second)
			}
			require.Greater(t, statOf(t, w.Broker.Broker, "bytes_compacted"), uint64(3000), "one message, and the records of two transactions")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withPending(t, func(t *testing.T, w *pendingWorld) {
				c.remove(t, w)
				w.Restart(false)
				w.completes(t)
			}, c.options...)
		})
	}
}

func TestTargetRemembersAShareThatItHasTrimmed(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) { // the source has not logged that a is done
		_, err := w.c.TrimTopic(t.Context(), "a", protocol.AllPartitions, protocol.End, false)
		require.NoError(t, err)
		w.blocked.Store(false)
		w.Restart(false)
		testenv.Sleep(5 * time.Second)
		require.Equal(t, valuesOf("g0")[2:], read(t, w.c, "a", "b"))
	})
}

func TestStuckTargetIsReportedAndDelaysNoOther(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) {
		require.Empty(t, w.Broker.Broker.Health().Findings)
		testenv.Sleep(30 * time.Second)
		findings := w.Broker.Broker.Health().Findings
		require.Len(t, findings, 1)
		require.Equal(t, health.Undelivered, findings[0].Kind)
		require.Contains(t, findings[0].String(), "in/0 has stuck transactions: target b/0")
		require.EqualValues(t, 1, statOf(t, w.Broker.Broker, "partitions_transactions_stuck"))

		p := producer(t, w.c, client.NoRetry())
		err := p.SendAtomic(t.Context(), client.Message{Topic: "in"}, client.Message{Topic: "b"})
		require.ErrorIs(t, err, protocol.Throttled)
		require.NotErrorIs(t, err, protocol.UnknownOutcome)
		require.NoError(t, p.SendAtomic(t.Context(), client.Message{Topic: "in"}, client.Message{Topic: "c", Value: []byte("x")}))
		require.Equal(t, []string{"x"}, read(t, w.c, "c"))

		w.blocked.Store(false)
		testenv.Sleep(2 * time.Second)
		require.Empty(t, w.Broker.Broker.Health().Findings)
		w.completes(t)
	})
}

// Guarantee: a committed transaction is completed.
func TestLimitsOfATargetDoNotApplyAfterTheDecision(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) {
		_, err := w.c.EnsureTopic(t.Context(), "b", client.TopicRequireSubscription(true), client.TopicMaxBacklog(1), client.TopicCompress(true))
		require.NoError(t, err)
		require.ErrorIs(t, producer(t, w.c).SendAtomic(t.Context(), results("s")...), protocol.NoDestination)
		w.completes(t)
	})
}

// Guarantee: a committed transaction is completed.
func TestSourceIsNotDeletedBeforeItsSharesArrive(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) {
		require.ErrorContains(t, w.c.DeleteTopic(t.Context(), "in"), "have not reached b/0")
		require.NoError(t, producer(t, w.c, client.NoRetry()).SendAtomic(t.Context(), client.Message{Topic: "in"}), "the refusal ends the hold")
		w.blocked.Store(false)
		require.NoError(t, w.c.DeleteTopic(t.Context(), "in"))
		testenv.Sleep(2 * delay)
		require.Equal(t, valuesOf("g0"), read(t, w.c, "a", "b"))
	})
}

func TestRecreatedTargetGetsNoOldShare(t *testing.T) {
	withPending(t, func(t *testing.T, w *pendingWorld) {
		require.NoError(t, w.c.DeleteTopic(t.Context(), "b"))
		w.blocked.Store(false)
		_, err := w.c.EnsureTopic(t.Context(), "b")
		require.NoError(t, err)
		testenv.Sleep(5 * time.Second)
		require.EqualValues(t, 1, statOf(t, w.Broker.Broker, "transaction_shares_dropped"))
		require.Zero(t, statOf(t, w.Broker.Broker, "transactions_pending"))
		require.Empty(t, read(t, w.c, "b"))
	})
}

func TestProducerFollowsRecreatedTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		prepare(t, c, 0)
		p := producer(t, c)
		for _, topic := range []string{"a", "b"} { // the source, then a target
			require.NoError(t, p.SendAtomic(t.Context(), results("old")[:4]...))
			require.NoError(t, c.DeleteTopic(t.Context(), topic))
			_, err := c.EnsureTopic(t.Context(), topic, client.TopicPartitions(2))
			require.NoError(t, err)
			require.NoError(t, p.SendAtomic(t.Context(), results(topic)[:4]...))
			require.Len(t, read(t, c, topic), 2)
		}
		require.Subset(t, read(t, c, "b"), valuesOf("b")[2:4])
	})
}

// Guarantee: a transaction takes effect whole or not at all.
func TestClusterWithATargetThatHasNoLeader(t *testing.T) {
	for _, end := range []string{"the target returns", "the target is deleted"} {
		t.Run(end, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := clustertest.Start(t)
				cl := c.Client()
				_, err := cl.EnsureTopic(t.Context(), "b", client.TopicReplicas(1), client.TopicPartitions(1))
				require.NoError(t, err)
				prepare(t, cl, 0)
				c.Settle()
				lone := c.Leader("b", 0)
				others := c.Others(lone)
				c.Transfer("", 0, others[0])
				c.Transfer("a", 0, others[0])
				c.Transfer("a", 1, others[0])
				cl = others[1].Client() // it leads neither source nor target
				p := producer(t, cl)
				require.NoError(t, p.SendAtomic(t.Context(), results("s0")[:4]...))
				lone.Kill()
				require.NoError(t, p.SendAtomic(t.Context(), results("s1")[:4]...))
				c.Transfer("a", 0, others[1])
				require.ErrorContains(t, cl.DeleteTopic(t.Context(), "a"), "have not reached b/0")
				c.Await("the health report", func() bool { return statOf(t, c.Leader("a", 0).Broker, "partitions_transactions_stuck") == 1 })
				require.Zero(t, statOf(t, others[0].Broker, "transaction_pending_bytes"), "the former leader")

				want := append(valuesOf("s0")[2:4], valuesOf("s1")[2:4]...)
				if end == "the target is deleted" {
					require.NoError(t, cl.DeleteTopic(t.Context(), "b"))
					want = nil
				}
				lone.Start()
				_, err = cl.EnsureTopic(t.Context(), "b")
				require.True(t, err == nil || errors.Is(err, protocol.Exists), "%v", err)
				c.Settle()
				c.Await("the share", func() bool { return statOf(t, c.Leader("a", 0).Broker, "transactions_pending") == 0 })
				require.NoError(t, cl.DeleteTopic(t.Context(), "a"))
				require.Equal(t, want, read(t, cl, "b"))
			})
		})
	}
}

func TestFullRemoteTargetRefusesBeforeTheDecision(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		cl := c.Client()
		prepare(t, cl, 0)
		_, err := cl.EnsureTopic(t.Context(), "b", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		c.Settle()
		c.Transfer("a", 0, c.Nodes[1])
		c.Transfer("b", 0, c.Nodes[2])
		c.Settle()
		p := producer(t, cl, client.NoRetry())
		require.NoError(t, p.SendAtomic(t.Context(), results("s0")[:4]...), "a transaction may pass the limit")
		err = p.SendAtomic(t.Context(), results("s1")[:4]...)
		require.ErrorIs(t, err, protocol.Throttled)
		require.ErrorContains(t, err, "max_backlog")
		require.Equal(t, valuesOf("s0")[:4], read(t, cl, "a", "b"))
	})
}

func TestMaintenanceRecordsWhatHasArrived(t *testing.T) {
	withInputs(t, 0, func(t *testing.T, b *brokertest.Broker, c *client.Client, p *client.Producer) {
		require.NoError(t, p.SendAtomic(t.Context(), to("a", "1"), to("b", "2")))
		testenv.Sleep(time.Minute)
		require.NoError(t, c.DeleteTopic(t.Context(), "b"))
		b.Restart(false)
		testenv.Sleep(time.Second)
		require.Zero(t, statOf(t, b.Broker, "transaction_shares_dropped"))
	})
}
