package integration

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// site is a cluster of three nodes with a topic "t", and a client that knows all of them.
type site struct {
	*testing.T
	*clustertest.Cluster
	cl       *client.Client
	producer *client.Producer
}

func onCluster(t *testing.T, topic []client.TopicOption, test func(s *site)) {
	t.Helper()
	onClusterWith(t, clustertest.Options{}, topic, test)
}

func onClusterWith(t *testing.T, o clustertest.Options, topic []client.TopicOption, test func(s *site)) {
	t.Helper()
	testenv.Run(t, func(t *testing.T) {
		s := &site{T: t, Cluster: clustertest.Start(t, o)}
		s.cl = s.Client()
		_, err := s.cl.EnsureTopic(t.Context(), "t", topic...)
		require.NoError(t, err)
		s.producer, err = s.cl.NewProducer()
		require.NoError(t, err)
		defer func() { assert.NoError(t, s.producer.Close(t.Context())) }()
		test(s)
	})
}

func (s *site) send(m client.Message) client.Ack {
	s.Helper()
	m.Topic = "t"
	ack, err := s.producer.Send(s.Context(), m)
	require.NoError(s, err)
	return ack
}

func (s *site) values(topic string) (values []string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	for r, err := range s.cl.Read(ctx, topic, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(s, err)
		values = append(values, strings.TrimRight(string(r.Value), "."))
	}
	return values
}

func (s *site) counts() protocol.QueueCounts {
	s.Helper()
	info, err := s.cl.DescribeSubscription(s.Context(), "t", "q")
	require.NoError(s, err)
	require.True(s, info.Counts.Balanced(), "%+v", info.Counts)
	return info.Counts
}

// queue creates the subscription "q".
func (s *site) queue(options ...client.QueueOption) *client.Queue {
	s.Helper()
	q, err := s.cl.Queue("t", "q", append(options, client.BeginAt(protocol.Start))...)
	require.NoError(s, err)
	_, err = q.Ensure(s.Context())
	require.NoError(s, err)
	return q
}

// consume returns a function that takes the next delivery, and one that ends the consumer.
func (s *site) consume(q *client.Queue) (next func() *client.Delivery, stop func()) {
	ctx, cancel := context.WithTimeout(s.Context(), 10*time.Minute)
	pull, end := iter.Pull2(q.Deliveries(ctx))
	return func() *client.Delivery {
		s.Helper()
		d, err, ok := pull()
		require.True(s, ok)
		require.NoError(s, err)
		return d
	}, func() { end(); cancel() }
}

// failOver kills the leader of partition 0, waits for its successor, and restarts it.
func (s *site) failOver() {
	s.Helper()
	old := s.Leader("t", 0)
	old.Kill()
	require.NotSame(s, old, s.Leader("t", 0))
	old.Start()
	s.Settle()
}

// onEveryNode runs check with each node as the leader of partition 0.
func (s *site) onEveryNode(check func(n *clustertest.Node)) {
	for _, n := range s.Nodes {
		s.Settle()
		s.Transfer("t", 0, n)
		check(n)
	}
}

// segments counts the segment files of partition 0 on a node.
func (s *site) segments(n *clustertest.Node) (count int) {
	topic := n.Member.Topic("t")
	entries, err := n.Disk.ReadDir(fmt.Sprintf("topics/t.%016x/0", topic.ID))
	require.NoError(s, err)
	for _, e := range entries {
		if strings.HasSuffix(e.Name, ".wal") {
			count++
		}
	}
	return count
}

// padded is a value of 8 KB, so that eight fill a small segment.
func padded(i int) []byte { return fmt.Appendf(nil, "%d%s", i, strings.Repeat(".", 8000)) }

func TestLeasesRetriesPrioritiesAndExpiriesSurviveAFailover(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		ctx := s.Context()
		next, stop := s.consume(s.queue(client.Visibility(time.Minute), client.StrictLanes()))
		for _, value := range []string{"acked", "held", "retried"} {
			s.send(client.Message{Value: []byte(value)})
		}
		acked, held, retried := next(), next(), next()
		require.NoError(s, acked.Ack(ctx))
		require.NoError(s, retried.NackIn(ctx, 30*time.Second, "later"))
		notBefore := time.Now().Add(29 * time.Second)

		s.failOver()
		require.Equal(s, protocol.QueueCounts{Accepted: 3, Acked: 1, Leased: 1, Retrying: 1}, s.counts())
		require.NoError(s, held.Ack(ctx), "a lease of the old leader is settled at the new one")
		again := next()
		require.Equal(s, "retried", string(again.Value))
		require.Equal(s, 2, again.Attempt)
		require.True(s, time.Now().After(notBefore))
		require.NoError(s, again.Ack(ctx))
		stop()

		s.send(client.Message{Value: []byte("normal")})
		s.send(client.Message{Value: []byte("expired"), TTL: time.Second})
		s.send(client.Message{Value: []byte("urgent"), Lane: client.LaneOf(protocol.LaneCritical)})
		s.failOver()
		testenv.Sleep(time.Second)
		next, stop = s.consume(s.queue(client.Prefetch(1)))
		defer stop()
		for _, want := range []string{"urgent", "normal"} {
			d := next()
			require.Equal(s, want, string(d.Value))
			require.NoError(s, d.Ack(ctx))
		}
		require.Equal(s, protocol.QueueCounts{Accepted: 6, Acked: 5, Expired: 1}, s.counts())
	})
}

func TestDelayedMessagesFireOnceAndNeverEarlyOverFailovers(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		due, want := map[string]time.Time{}, []string{}
		for i := range 40 {
			value := fmt.Sprint(i)
			due[value] = time.Now().Add(time.Second + time.Duration(i)*250*time.Millisecond)
			ack := s.send(client.Message{Value: []byte(value), DeliverAt: due[value]})
			if i%10 != 9 {
				want = append(want, value)
				continue
			}
			cancelled, err := s.cl.CancelScheduled(s.Context(), "t", 0, ack.Ticket)
			require.NoError(s, err)
			require.True(s, cancelled)
		}
		testenv.Sleep(2 * time.Second)
		s.failOver()
		s.Leader("t", 0).Isolate() // it keeps firing, and its frames are truncated
		testenv.Sleep(4 * time.Second)
		s.Heal()
		s.failOver()
		testenv.Sleep(10 * time.Second)
		require.Equal(s, want, s.values("t"))
		for r, err := range s.cl.Read(s.Context(), "t", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(s, err)
			require.GreaterOrEqual(s, int64(r.Timestamp), due[string(r.Value)].UnixNano(), "message %s", r.Value)
		}
	})
}

// Workers ack most messages, fail some once, and fail every tenth for good, while nodes are killed, cut off and
// drained at random.
func TestEveryMessageIsAckedOrHasOneDeadLetterUnderFaults(t *testing.T) {
	seed := soak.Seed(t)
	for round := range uint64(soak.Steps(t, 2)) {
		onCluster(t, []client.TopicOption{client.TopicPartitions(3)}, func(s *site) { workUnderFaults(s, rand.New(rand.NewPCG(seed, round))) })
	}
}

func workUnderFaults(s *site, rng *rand.Rand) {
	const count = 240
	q := s.queue(client.Visibility(3*time.Second), client.MaxAttempts(100), client.LeaseCommitted(), client.RetryBackoff(100*time.Millisecond, time.Second))
	var mu sync.Mutex
	acked := map[string]bool{}
	ctx, cancel := context.WithCancel(s.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	for range 3 {
		workers.Go(func() {
			for d, err := range q.Deliveries(ctx) {
				if err != nil {
					assert.ErrorIs(s, err, context.Canceled)
					return
				}
				value := string(d.Value)
				mu.Lock()
				assert.False(s, acked[value], "message %s is delivered after its ack was confirmed", value)
				mu.Unlock()
				switch {
				case strings.HasSuffix(value, "0"):
					err = d.Dead(ctx, "poison")
				case strings.HasSuffix(value, "3") && d.Attempt == 1:
					err = d.Nack(ctx, "once")
				default:
					err = d.Ack(ctx)
					mu.Lock()
					acked[value] = err == nil
					mu.Unlock()
				}
				if err != nil && !errors.Is(err, protocol.LeaseLost) && !errors.Is(err, protocol.UnknownOutcome) {
					assert.ErrorIs(s, err, context.Canceled)
				}
			}
		})
	}

	var poison []string
	for i := range count {
		if i%10 == 0 {
			poison = append(poison, fmt.Sprint(i))
		}
		m := client.Message{Topic: "t", Partition: client.Partition(uint32(i % 3)), Value: fmt.Append(nil, i)}
		require.NoError(s, s.producer.Async(m, func(_ client.Ack, err error) { assert.NoError(s, err) }))
		if i%40 != 39 {
			continue
		}
		n := s.Nodes[rng.IntN(len(s.Nodes))]
		[]func(){n.Kill, n.Stop, n.Isolate, func() { n.PowerCut(rng) }}[rng.IntN(4)]()
		testenv.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
		s.Heal()
		if !n.Running() {
			n.Start()
		}
	}
	require.NoError(s, s.producer.Flush(ctx))
	s.Settle()
	s.Await("every message to be settled", func() bool { c := s.counts(); return c.Acked+c.Dead == count })
	require.Equal(s, protocol.QueueCounts{Accepted: count, Acked: count - count/10, Dead: count / 10}, s.counts())
	require.ElementsMatch(s, poison, s.values("t.dlq"))
}

func TestADeadLetterReachesATopicLedByAnotherNode(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		_, err := s.cl.EnsureTopic(s.Context(), "rejects", client.TopicReplicas(1))
		require.NoError(s, err)
		target := s.Leader("rejects", 0)
		s.Settle()
		s.Transfer("t", 0, s.Others(target)[0])
		next, stop := s.consume(s.queue(client.DeadLetters("rejects")))
		defer stop()
		s.send(client.Message{Value: []byte("poison")})
		d := next()

		target.Kill()
		require.NoError(s, d.Dead(s.Context(), "no"))
		testenv.Sleep(10 * time.Second)
		require.Equal(s, protocol.QueueCounts{Accepted: 1, Retrying: 1}, s.counts(), "it waits for its letter")
		target.Start()
		s.failOver()
		s.Await("the letter", func() bool { return s.counts().Dead == 1 })
		require.Equal(s, []string{"poison"}, s.values("rejects"))
		for _, n := range s.Nodes {
			require.Equal(s, []string{"t"}, n.Member.Topic("rejects").Origins)
		}
	})
}

// One node is down while retention removes what it lacks, so it catches up from a snapshot.
func TestRetentionReachesEveryReplica(t *testing.T) {
	topic := []client.TopicOption{client.TopicSegmentBytes(64 << 10), client.TopicRetentionBytes(150 << 10), client.TopicRetentionPolicy(protocol.RetainLimits)}
	onCluster(t, topic, func(s *site) {
		s.queue()
		ticket := s.send(client.Message{Value: []byte("later"), Delay: time.Hour}).Ticket
		require.NoError(s, s.cl.CommitGroup(s.Context(), "readers", "t", map[uint32]uint64{0: 0}))
		leader := s.Leader("t", 0)
		absent := s.Others(leader)[0]
		absent.Kill()
		for i := range 64 {
			s.send(client.Message{Value: padded(i)})
		}
		leader.Broker.Tend(s.Context())
		kept, counts := s.values("t"), s.counts()
		require.Less(s, len(kept), 32)
		require.EqualValues(s, 64-len(kept), counts.Expired)

		absent.Start()
		s.Settle()
		for _, n := range s.Nodes {
			s.Await("the follower to remove the segments", func() bool { return s.segments(n) == s.segments(leader) })
		}
		s.onEveryNode(func(*clustertest.Node) {
			require.Equal(s, kept, s.values("t"))
			require.Equal(s, counts, s.counts())
			positions, err := s.cl.Committed(s.Context(), "readers", "t")
			require.NoError(s, err)
			require.Zero(s, positions[0].Committed)
		})
		fired, err := s.cl.FireScheduled(s.Context(), "t", 0, ticket)
		require.NoError(s, err)
		require.True(s, fired)
		s.Await("the relocated message", func() bool { return slices.Contains(s.values("t"), "later") })
	})
}

func TestATrimSurvivesTheDeathOfItsLeader(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicSegmentBytes(64 << 10)}, func(s *site) {
		s.queue()
		for i := range 20 {
			s.send(client.Message{Value: padded(i)})
		}
		items, err := s.cl.TrimTopic(s.Context(), "t", 0, protocol.End, false)
		require.NoError(s, err)
		require.EqualValues(s, 20, items[0].Start)
		s.failOver()
		s.send(client.Message{Value: []byte("after")})
		s.onEveryNode(func(*clustertest.Node) {
			require.Equal(s, []string{"after"}, s.values("t"))
			require.Equal(s, protocol.QueueCounts{Accepted: 21, Ready: 1, Expired: 20}, s.counts())
		})
	})
}

func TestCompactionReachesEveryReplica(t *testing.T) {
	onCluster(t, []client.TopicOption{client.TopicSegmentBytes(64 << 10), client.TopicCleanup(protocol.CleanupCompact)}, func(s *site) {
		compact := func(from, to int) {
			for i := from; i < to; i++ {
				s.send(client.Message{Key: fmt.Append(nil, i%3), Value: padded(i)})
			}
			started, err := s.cl.CompactTopic(s.Context(), "t", 0)
			require.NoError(s, err)
			_, err = s.cl.AwaitCompaction(s.Context(), "t", started, nil)
			require.NoError(s, err)
			require.Equal(s, []string{fmt.Sprint(to - 3), fmt.Sprint(to - 2), fmt.Sprint(to - 1)}, s.values("t"))
		}
		compact(0, 30)
		s.failOver()
		absent := s.Others(s.Leader("t", 0))[0]
		absent.Kill()
		compact(30, 60)
		absent.Start()
		testenv.Sleep(5 * time.Second)
		s.onEveryNode(func(n *clustertest.Node) {
			require.Equal(s, []string{"57", "58", "59"}, s.values("t"), "node %d", n.Index)
		})
	})
}

func TestATraceSpansAFailoverAndNamesTheReplicas(t *testing.T) {
	onCluster(t, nil, func(s *site) {
		next, stop := s.consume(s.queue())
		defer stop()
		s.send(client.Message{Value: []byte("a")})
		require.NoError(s, next().Nack(s.Context(), "once"))
		s.failOver()
		require.NoError(s, next().Ack(s.Context()))
		var kinds []string
		for e, err := range s.cl.Trace(s.Context(), "t", protocol.Trace{Kind: protocol.TraceOffset}) {
			require.NoError(s, err)
			kinds = append(kinds, e.Kind.String())
			if e.Kind == protocol.TraceReplicated {
				require.ElementsMatch(s, []string{s.Nodes[0].Addr, s.Nodes[1].Addr, s.Nodes[2].Addr}, strings.Split(e.Reason, ", "))
			}
		}
		require.Equal(s, []string{"PUBLISHED", "REPLICATED", "DELIVERED", "NACKED", "DELIVERED", "ACKED", "RETAINED"}, kinds)
	})
}
