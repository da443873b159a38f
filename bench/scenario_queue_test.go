package bench

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// smallQueue is a shape that takes milliseconds.
func smallQueue() QueueShape { return QueueShape{Shape: small(), Workers: 2, Prefetch: 50} }

func TestQueueDeliversAndAcksEveryMessageOnce(t *testing.T) {
	for name, change := range map[string]func(*QueueShape){
		"in batches":     func(*QueueShape) {},
		"one by one":     func(q *QueueShape) { q.Single = true },
		"live":           func(q *QueueShape) { q.Live = true },
		"a prefetch":     func(q *QueueShape) { q.Prefetch = 20_000 },
		"durable":        func(q *QueueShape) { q.Level = protocol.LevelDurable },
		"idle workers":   func(q *QueueShape) { q.Messages, q.Workers = 1, 3 },
		"single records": func(q *QueueShape) { q.Batch, q.Partitions = 1, 1 },
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			q := smallQueue()
			change(&q)
			run, err := (&Bench{Addr: b.Addr(), Client: overMemnet}).Queue(t.Context(), q)
			require.NoError(t, err)
			require.Equal(t, q.Messages, run.Acked)
			require.Zero(t, run.Verify)
			require.Equal(t, &QueueAccount{Accepted: q.Messages, Acked: q.Messages}, run.Queue.Account)
			require.Equal(t, int64(q.Messages), run.Counters["queue_messages"])
			require.Positive(t, run.Elapsed)
			require.Equal(t, q.Live, run.Latencies[latencyAckPublish] != nil)
			if q.Single {
				require.Equal(t, q.Messages, run.Latency.Count(), "each ack is timed")
				require.GreaterOrEqual(t, run.Counters["queue_broker_requests"], int64(q.Messages), "each ack is a request")
				require.Equal(t, int64(q.Messages), run.Counters["queue_broker_settles"])
			}
			require.Empty(t, topics(t, b.Addr(), overMemnet...))
		})
	}
}

// A topic of the caller stays as it was: what it held before is not consumed, and nothing
// collects messages there afterwards.
func TestQueueLeavesNoSubscriptionInATopicThatIsKept(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		bench := &Bench{Addr: b.Addr(), Client: overMemnet}
		q := smallQueue()
		q.Topic = "mine"
		for range 2 {
			run, err := bench.Queue(t.Context(), q)
			require.NoError(t, err)
			require.Equal(t, q.Messages, run.Acked)
			require.Zero(t, run.Verify)
		}
		c, err := client.Open(t.Context(), b.Addr(), overMemnet...)
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close()) }()
		for left, err := range c.Subscriptions(t.Context(), "mine") {
			require.NoError(t, err)
			require.Empty(t, left.Spec.Name)
		}
	})
}

// The tamperer changes messages between producers and broker, and covers it up.
func TestQueueDetectsLostDuplicatedAndAlteredMessages(t *testing.T) {
	for name, c := range map[string]struct {
		tamper func(v [][]byte) [][]byte
		want   Verify
	}{
		"nothing":    {func(v [][]byte) [][]byte { return v }, Verify{}},
		"lost":       {func(v [][]byte) [][]byte { return v[1:] }, Verify{Lost: 1}},
		"duplicated": {func(v [][]byte) [][]byte { return append(v, v[0]) }, Verify{Duplicated: 1}},
		"altered":    {func(v [][]byte) [][]byte { v[2][30] ^= 4; return v }, Verify{Altered: 1}},
	} {
		runSubtest(t, name, func(t *testing.T) {
			b := testenv.Start(t)
			p := startTamperer(t, memnet.Listen, b, c.tamper)
			q := smallQueue()
			q.Clients, q.Partitions, q.Unnumbered = 1, 1, true // sequence numbers would let the broker correct some faults
			bench := &Bench{Addr: p.l.Addr().String(), Client: overMemnet}

			run, err := bench.Queue(t.Context(), q)
			require.NoError(t, err)
			require.Equal(t, c.want, run.Verify)
			require.Equal(t, q.Messages-c.want.Lost+c.want.Duplicated, run.Acked)
		})
	}
}

// A repeated delivery or an unrecorded ack makes the workers' counts differ from the broker's.
func TestCountMismatchIsMisbooked(t *testing.T) {
	for name, c := range map[string]struct {
		counts           protocol.QueueCounts
		delivered, acked uint64
		want             uint64
	}{
		"right":            {protocol.QueueCounts{Accepted: 5, Acked: 5}, 5, 5, 0},
		"delivered twice":  {protocol.QueueCounts{Accepted: 5, Acked: 5}, 6, 5, 1},
		"acked twice":      {protocol.QueueCounts{Accepted: 5, Acked: 5}, 6, 6, 2},
		"never delivered":  {protocol.QueueCounts{Accepted: 5, Ready: 1, Acked: 4}, 4, 4, 1},
		"ack not booked":   {protocol.QueueCounts{Accepted: 5, Leased: 1, Acked: 4}, 5, 5, 1},
		"dead":             {protocol.QueueCounts{Accepted: 5, Acked: 4, Dead: 1}, 5, 5, 2},
		"does not add up":  {protocol.QueueCounts{Accepted: 5, Ready: 1, Acked: 5}, 5, 5, 1},
		"expired unacked":  {protocol.QueueCounts{Accepted: 5, Acked: 4, Expired: 1}, 4, 4, 2},
		"booked too often": {protocol.QueueCounts{Accepted: 5, Acked: 6}, 5, 5, 1},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, misbooked(c.counts, c.delivered, c.acked))
		})
	}
	require.False(t, Verify{Misbooked: 1}.OK())
	require.False(t, Verify{Early: 1}.OK())
}

// A message delivered to two workers is a duplicate, whichever acked it.
func TestDeliveryToTwoWorkersIsADuplicate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		q := smallQueue()
		payloads, err := NewPayloads(q.Seed, q.Size)
		require.NoError(t, err)
		s, err := (&Bench{Addr: b.Addr(), Client: overMemnet}).set(t.Context(), ScenarioQueue, q.Shape, true)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.strike(t.Context(), nil)) }()
		subscription, err := s.subscribe(t.Context(), &q)
		require.NoError(t, err)
		value := make([]byte, q.Size)
		var accounts []*Accounting
		for range 2 {
			a, err := NewAccounting(payloads, 1, 1, 10)
			require.NoError(t, err)
			payloads.Fill(value, 0, 3)
			a.Observe(0, value)
			accounts = append(accounts, a)
		}
		c := s.newPool()
		run := &Run{Queue: &QueueReport{}}
		require.NoError(t, c.verify(t.Context(), run, accounts, []Span{{0, 2, 2}}, subscription))
		require.Equal(t, uint64(1), run.Verify.Duplicated)
		require.Equal(t, uint64(1), run.Verify.Lost, "message 2 was never delivered")
		require.Positive(t, run.Verify.Misbooked, "the broker knows of no delivery")
	})
}

func TestQueueOfADyingBrokerIsCutShort(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		q := smallQueue()
		q.Messages, q.Live, q.Topic = 20_000, true, "dying"
		bench := &Bench{Addr: b.Addr(), Client: overMemnet, Progress: killOnProgress(t, b)}
		run, err := bench.Queue(t.Context(), q)
		require.Error(t, err)
		require.Positive(t, run.Acked)
		require.Nil(t, run.Queue.Account, "the broker could not be asked")
		require.Zero(t, run.Verify, "what was cut short is not judged")
	})
}

func TestQueueShapesOutOfBoundsAreRefused(t *testing.T) {
	for name, change := range map[string]func(*QueueShape){
		"workers":  func(q *QueueShape) { q.Workers = 0 },
		"prefetch": func(q *QueueShape) { q.Prefetch = MaxPrefetch + 1 },
		"level":    func(q *QueueShape) { q.Level = protocol.LevelNone },
		"size":     func(q *QueueShape) { q.Size = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			q := smallQueue()
			require.NoError(t, q.Validate())
			change(&q)
			require.ErrorIs(t, q.Validate(), ErrOutOfRange)
			_, err := (&Bench{Addr: "127.0.0.1:1"}).Queue(t.Context(), q)
			require.ErrorIs(t, err, ErrOutOfRange)
		})
	}
}

// A duplicate arrives after the expected number of messages.
func TestWorkersWaitForTheRemainingBacklog(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := (&stage{Bench: &Bench{}}).newPool()
		c.expect(3)
		require.True(t, c.settle(3))
		asked := uint64(0)
		require.NoError(t, c.await(t.Context(), time.Now(), func(context.Context) (uint64, error) {
			asked++
			return 3 - asked, nil
		}))
		require.Equal(t, uint64(3), asked)
	})
}

func TestWorkersTimeOutOnMissingMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := (&stage{Bench: &Bench{}}).newPool()
		c.expect(3)
		require.False(t, c.settle(2))
		require.NoError(t, c.await(t.Context(), time.Now(), func(context.Context) (uint64, error) {
			t.Error("the broker was asked before everything was settled")
			return 0, nil
		}))
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(errOverdue)
		require.ErrorIs(t, c.await(ctx, time.Now().Add(time.Hour), nil), errOverdue)
	})
}
