package kafka

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// withCompactedShare creates the compacted topic orders, and lets a member of the share group workers join and leave.
func (e *env) withCompactedShare(partitions int, options ...client.TopicOption) *env {
	e.createTopic("orders", partitions, append(options, client.TopicCleanup(protocol.CleanupCompact))...)
	admin := e.shareAdmin()
	for _, q := range []*kmsg.ShareGroupHeartbeatRequest{
		{GroupID: "workers", MemberID: "m", SubscribedTopicNames: []string{"orders"}},
		{GroupID: "workers", MemberID: "m", MemberEpoch: -1},
	} {
		require.Zero(e.t, admin.ask(q).(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
	}
	return e
}

func (e *env) compactOrders() {
	started, err := e.native.CompactTopic(e.t.Context(), "orders", 0)
	assert.NoError(e.t, err)
	_, err = e.native.AwaitCompaction(e.t.Context(), "orders", started, nil)
	assert.NoError(e.t, err)
}

func (e *env) workerCounts() protocol.QueueCounts {
	info, err := e.native.DescribeSubscription(e.t.Context(), "orders", "workers")
	assert.NoError(e.t, err)
	return info.Counts
}

// warningCounter is a log that counts the complaints about unreadable messages.
type warningCounter struct{ atomic.Int64 }

func (w *warningCounter) Write(line []byte) (int, error) {
	w.Add(int64(bytes.Count(line, []byte("cannot read"))))
	return len(line), nil
}

// framings publish keys so that compaction leaves a sparse frame, or removes whole frames.
var framings = map[string]func(e *env, keys ...string){
	"one batch": func(e *env, keys ...string) {
		var records []*kgo.Record
		for _, key := range keys {
			records = append(records, &kgo.Record{Topic: "orders", Key: []byte(key), Value: []byte(key)})
		}
		require.NoError(e.t, e.franz(kgo.ProducerLinger(time.Second)).ProduceSync(e.t.Context(), records...).FirstErr())
	},
	"single records": func(e *env, keys ...string) {
		for _, key := range keys {
			e.publishJobs(key)
		}
	},
}

func TestAnIdleShareGroupDoesNotHoldBackCompaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withCompactedShare(3, client.TopicMaxCompactionLag(time.Second))
		keys := numbers(0, 10, 0)
		for _, clean := range []bool{true, false} {
			for range 5 {
				e.publishJobs(keys...)
			}
			e.broker.Restart(clean)
			testenv.Sleep(30 * time.Second)
			require.EqualValues(t, len(keys), e.workerCounts().Ready)
		}
		k := e.taker()
		var got []string
		for k.take(99) != "" {
			got = append(got, k.values...)
		}
		require.ElementsMatch(t, keys, got)
		require.Equal(t, protocol.QueueCounts{Accepted: 100, Leased: 10, Expired: 90}, e.workerCounts())
	})
}

func TestShareLagFollowsEachCompaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withCompactedShare(1)
		e.publishJobs("first")
		for range 3 {
			e.publishJobs("a", "a", "b")
			e.compactOrders()
			require.EqualValues(t, 3, e.workerCounts().Ready)
		}
	})
}

func TestShareRecordsAreCompactedWhileTheyAreLocked(t *testing.T) {
	for name, publish := range framings {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t).withCompactedShare(1)
				publish(e, "first", "a", "a", "a", "a", "a", "a")
				k := e.taker()
				require.Equal(t, "0-4#1", k.take(5))
				e.compactOrders()
				require.Equal(t, protocol.QueueCounts{Accepted: 7, Ready: 1, Leased: 5, Expired: 1}, e.workerCounts())

				require.NoError(t, k.settle(ackOf(1, 3, ackAccept, ackRelease, ackReject)))
				require.Equal(t, "6-6#1", k.take(9))
				require.NoError(t, k.settle(ackOf(6, 6, ackAccept)))
				testenv.Sleep(time.Minute) // the locks of 0 and 4 expire
				require.Equal(t, "0-0#2", k.take(9))
				require.Empty(t, k.take(9, ackOf(0, 0, ackAccept)))
				require.Equal(t, protocol.QueueCounts{Accepted: 7, Acked: 3, Dead: 1, Expired: 3}, e.workerCounts())
			})
		})
	}
}

func TestAShareGroupGetsDeadLettersUntilAnOperatorRemovesThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t).withCompactedShare(1)
		e.publishJobs("rejected", "failing")
		k := e.taker()
		require.Equal(t, "0-1#1", k.take(2))
		require.NoError(t, k.settle(ackOf(0, 1, ackReject, ackRelease)))
		for range 4 {
			require.NotEmpty(t, k.take(1))
			require.NoError(t, k.settle(ackOf(1, 1, ackRelease)))
		}
		testenv.Sleep(time.Minute)
		require.Equal(t, []string{"rejected", "failing"}, valuesOf(poll(t, e.franz(kgo.ConsumeTopics("orders.dlq")), 2)))

		e.ensureWorkers(client.NoDeadLetters())
		join := &kmsg.ShareGroupHeartbeatRequest{GroupID: "workers", MemberID: "later", SubscribedTopicNames: []string{"orders"}}
		require.Zero(t, e.shareAdmin().ask(join).(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		require.Equal(t, protocol.NoDeadLetter, e.ensureWorkers().Spec.DeadLetter)
	})
}

func TestAShareGroupWithDeadLettersAndBackoffDoesNotHoldBackCompaction(t *testing.T) {
	for name, publish := range framings {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var warnings warningCounter
				e := start(t, brokertest.Options{Log: &warnings}).withCompactedShare(1)
				e.ensureWorkers(client.DeadLetters("orders.dlq"), client.RetryBackoff(time.Minute, time.Minute))
				publish(e, "first", "a", "a", "a")
				k := e.taker()
				require.Equal(t, "0-2#1", k.take(3))
				require.NoError(t, k.settle(ackOf(2, 2, ackRelease)))
				e.compactOrders()
				require.NoError(t, k.settle(ackOf(0, 1, ackReject)))
				testenv.Sleep(2 * time.Minute)
				require.Equal(t, "3-3#1", k.take(9))
				require.Equal(t, protocol.QueueCounts{Accepted: 4, Leased: 1, Dead: 2, Expired: 1}, e.workerCounts())
				require.Equal(t, []string{"first", ""}, valuesOf(poll(t, e.franz(kgo.ConsumeTopics("orders.dlq")), 2)))
				require.Zero(t, warnings.Load())
			})
		})
	}
}

func TestANativeQueueKeepsItsJobsWhenAShareGroupJoinsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.ensureWorkers()
		e.withCompactedShare(1).publishJobs("a", "a", "a")
		e.compactOrders()
		require.Equal(t, "0-2#1", e.taker().take(9))
	})
}

// afterLease is a server.Options.Leasing that calls a function between each lease and its delivery.
type afterLease func()

func (afterLease) Lock()     {}
func (f afterLease) Unlock() { f() }

func TestShareRecordsThatAreCompactedBeforeTheirDeliveryAreSkipped(t *testing.T) {
	for name, publish := range framings {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var e *env
				var compacted atomic.Bool
				compactOnce := afterLease(func() {
					if e.workerCounts().Leased > 0 && !compacted.Swap(true) {
						e.compactOrders()
					}
				})
				var warnings warningCounter
				e = start(t, brokertest.Options{Log: &warnings, Server: func(o *server.Options) { o.Leasing = compactOnce }})
				publish(e.withCompactedShare(1), "a", "once", "a", "b", "a", "b")
				require.Equal(t, "1-1#1 4-5#1", e.taker().take(9))
				require.Equal(t, protocol.QueueCounts{Accepted: 6, Leased: 3, Expired: 3}, e.workerCounts())
				require.Zero(t, warnings.Load())
			})
		})
	}
}

func TestAShareGroupContinuesInTheCompactedLogOfEachReplica(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1).withCompactedShare(1)
		e.cluster.Settle()
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[1]) // the gateway's own node stays up
		e.publishJobs("a", "a", "a", "b", "b", "a", "b")
		k := e.taker()
		require.Equal(t, "0-1#1", k.take(2))
		e.compactOrders()
		testenv.Sleep(5 * time.Second) // the followers copy the segment

		e.cluster.Nodes[1].Kill()
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[2])
		require.NoError(t, k.settle(ackOf(0, 1, ackAccept, ackRelease)))
		require.Equal(t, "5-5#1", k.take(1))
		e.cluster.Transfer("orders", 0, e.cluster.Nodes[0])
		require.NoError(t, k.settle(ackOf(5, 5, ackAccept)))
		require.Equal(t, "6-6#1", k.take(9))
		require.NoError(t, k.settle(ackOf(6, 6, ackAccept)))
		require.Equal(t, protocol.QueueCounts{Accepted: 7, Acked: 3, Expired: 4}, e.workerCounts())
	})
}
