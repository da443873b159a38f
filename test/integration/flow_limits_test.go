package integration

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const (
	callbackBytes = 10_000
	// tenBatches is a limit that holds ten batches with such callbacks.
	tenBatches = 110_000
)

func limitBatches(o *broker.Options) { o.BatchBytes = tenBatches }

// batchTree handles jobs whose depth is the length of their value. Those above the leaves return a batch.
type batchTree struct {
	depth, parts    int
	runs, callbacks atomic.Int64
}

func (b *batchTree) handle(ctx context.Context, d *client.Delivery) error {
	b.runs.Add(1)
	time.Sleep(time.Millisecond)
	switch len(d.Value) {
	case callbackBytes:
		b.callbacks.Add(1)
		return nil
	case b.depth:
		return nil
	}
	part := client.Message{Key: d.Key, Value: make([]byte, len(d.Value)+1), Lane: client.Low}
	callback := client.Message{Key: d.Key, Value: make([]byte, callbackBytes), Lane: client.Low}
	return d.Batch(ctx, slices.Repeat([]client.Message{part}, b.parts), callback.AllowingFailedParts())
}

// awaitCount lets time pass until a counter has a value. A refused job snoozes for up to five minutes, and in the worst
// order every batch waits for one.
func awaitCount(t *testing.T, want int64, counter *atomic.Int64) {
	t.Helper()
	deadline := time.Now().Add(24 * time.Hour)
	for counter.Load() < want && time.Now().Before(deadline) {
		testenv.Sleep(time.Second)
	}
	require.Equal(t, want, counter.Load())
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestABacklogOfBatchesDrainsWithoutARefusal(t *testing.T) {
	for name, option := range map[string]client.QueueOption{
		"strict priorities": client.StrictLanes(),
		"ordered":           client.Ordered(),
		"fair":              client.Fair(),
		"key_in_flight":     client.KeyInFlight(2),
		"key_rate":          client.KeyRate(1000, time.Second),
		"rate":              client.Rate(1000, time.Second),
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const jobs = 40
				c := testenv.Start(t, brokertest.Options{Broker: limitBatches}).Client()
				q := jobQueue(t, c, 0, option, client.MaxAttempts(1))
				publishEach(t, c, jobs, keyedBy(2))
				tree := &batchTree{depth: 1, parts: 2}
				startWorkers(t, q, 2, tree.handle)
				awaitCount(t, jobs, &tree.callbacks)
				require.EqualValues(t, 4*jobs, tree.runs.Load())
				require.Equal(t, []activity.Rule{activity.RuleOrder}, diagnose(t, c).Suspended)
				testenv.Sleep(afterMaintenance)
				require.Empty(t, diagnose(t, c).Suspended)
			})
		})
	}
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestNestedBatchesFinishInBoundedMemory(t *testing.T) {
	for name, c := range map[string]struct {
		limit func(*broker.Options)
		most  int64
	}{
		"open_batches":  {limitBatches, 2 * tenBatches},
		"memory budget": {func(o *broker.Options) { o.StateBytes = 200_000 }, 250_000},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const jobs, batchesOfAJob = 30, 1 + 2 + 4
				b := testenv.Start(t, brokertest.Options{Broker: c.limit})
				q := jobQueue(t, b.Client(), 0, client.MaxAttempts(1))
				publishEach(t, b.Client(), jobs, keyedBy(1))
				tree := &batchTree{depth: 3, parts: 2}
				startWorkers(t, q, jobs, func(ctx context.Context, d *client.Delivery) error { // they fill the limit at once
					if held := b.Broker.Runtime().Memory.Bytes(budget.Transactions); held > c.most {
						t.Errorf("open batches take %d bytes", held)
					}
					return tree.handle(ctx, d)
				})
				awaitCount(t, jobs*batchesOfAJob, &tree.callbacks)
			})
		})
	}
}

// Release 0.6.0 can leave a queue in this state, and so can a smaller memory budget.
func TestAQueueThatStartsFarAboveTheLimitOnBatchesDrains(t *testing.T) {
	for _, clean := range []bool{true, false} {
		t.Run(fmt.Sprint("clean stop ", clean), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const jobs, opened = 30, 20
				var limit int64
				b := clustertest.New(t, clustertest.Options{Standalone: true, Broker: func(o *broker.Options) { o.BatchBytes = limit }}).NewNode()
				b.Start()
				q := jobQueue(t, b.Client(), 0, client.MaxAttempts(1), client.StrictLanes()) // no part runs before the restart
				publishEach(t, b.Client(), jobs, keyedBy(1))
				tree := &batchTree{depth: 2, parts: 1}
				for d, err := range q.Deliveries(t.Context()) {
					require.NoError(t, err)
					require.NoError(t, tree.handle(t.Context(), d))
					if tree.runs.Load() == opened {
						break
					}
				}
				limit = tenBatches
				if clean {
					b.Stop()
				} else {
					b.Kill()
				}
				b.Start()
				startWorkers(t, jobQueue(t, b.Client(), 0), 2, tree.handle)
				awaitCount(t, 2*jobs, &tree.callbacks)
			})
		})
	}
}

func TestBatchesThatAreNestedTooDeeplyFailAtOnce(t *testing.T) {
	for setting, limit := range map[string]func(*broker.Options){
		"open_batches": limitBatches,
		budget.Setting: func(o *broker.Options) { o.StateBytes = 2 * tenBatches },
	} {
		testenv.Run(t, func(t *testing.T) {
			q := jobQueue(t, testenv.Start(t, brokertest.Options{Broker: limit}).Client(), 1, client.MaxAttempts(1))
			tree := &batchTree{depth: 100, parts: 1}
			var refusal atomic.Pointer[protocol.Error]
			startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
				err := tree.handle(ctx, d)
				if err != nil {
					refusal.Store(protocol.AsError(err))
				}
				return err
			})
			awaitCount(t, 10, &tree.callbacks)
			require.ErrorIs(t, refusal.Load(), protocol.TooLarge)
			require.Equal(t, setting, refusal.Load().Setting)
		})
	}
}

func TestOpenBatchesEndFirstOnAFullDisk(t *testing.T) {
	onSmallDisk(t, func(s *site, free func(uint64)) {
		q := s.queue(client.Prefetch(1))
		for range 10 {
			s.send(client.Message{})
		}
		free(12 << 20)
		next, stop := s.consume(q)
		defer stop()
		require.NoError(s, next().Batch(s.Context(), []client.Message{step("part")}, step("callback")))
		var values []string
		for range 5 {
			testenv.Sleep(time.Second)
			d := next()
			values = append(values, string(d.Value))
			require.NoError(s, d.Ack(s.Context()))
		}
		require.Subset(s, values, []string{"part", "callback"})
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestNestedBatchesHaveAReserveBeyondTheLimit(t *testing.T) {
	onStandalone(t, limitBatches, func(s *site) {
		q := s.queue(client.Prefetch(30), client.AutoExtend(time.Hour))
		next, stop := s.consume(q)
		defer stop()
		openBatch := func(d *client.Delivery) error {
			return d.Batch(s.Context(), []client.Message{step("part")}, client.Message{Value: make([]byte, callbackBytes)})
		}
		var parts []*client.Delivery
		for range 10 {
			s.send(client.Message{})
			require.NoError(s, openBatch(next()))
			parts = append(parts, next())
		}
		s.send(client.Message{})
		require.ErrorIs(s, openBatch(next()), protocol.Throttled)
		require.NoError(s, openBatch(parts[1]))
		require.NoError(s, openBatch(parts[2]))
		_ = openBatch(parts[3]) // whether it fits depends on the size of the broker's headers
		require.ErrorIs(s, openBatch(parts[4]), protocol.Throttled)
		require.NoError(s, openBatch(parts[0]), "the first batch can always go on")
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestTheStepsOfBlockedKeysHideNoOtherBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs = 20
		c := testenv.Start(t, brokertest.Options{Broker: limitBatches}).Client()
		q := jobQueue(t, c, 0, client.Ordered(), client.StrictLanes())
		publishEach(t, c, 1+jobs, keyedBy(1))
		blocked := []client.Message{{Key: []byte("x"), Value: []byte("blocked")}, {Key: []byte("y"), Value: []byte("blocked")}}
		tree := &batchTree{depth: 1, parts: 2}
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			switch {
			case d.Offset == 0:
				return d.Batch(ctx, slices.Repeat(blocked, 600), client.Message{})
			case string(d.Value) == "blocked":
				return client.Snooze(time.Hour, nil)
			}
			return tree.handle(ctx, d)
		})
		awaitCount(t, jobs, &tree.callbacks)
		require.EqualValues(t, 4*jobs, tree.runs.Load(), "no batch was refused")
	})
}

func TestALeaseOutlastsAFullDiskWhateverIsStoredFirst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{})
		c := b.Client()
		q := jobQueue(t, c, 0, client.Visibility(4*time.Second), client.MaxAttempts(1), client.AutoExtend(time.Hour))
		onFirstDelivery(t, c, q, func(ctx context.Context, d *client.Delivery) {
			b.DiskFull(true)
			testenv.Sleep(10 * time.Second)
			b.DiskFull(false)
			ensuredQueue(t, c, "jobs", "other")
			testenv.Sleep(time.Second)
			require.NoError(t, d.Ack(ctx))
		})
	})
}

func TestARefusedJobLendsItsKeyToTheStepsThatFreeTheLimit(t *testing.T) {
	for name, rules := range map[string][]client.QueueOption{
		"ordered":          {client.Ordered()},
		"ordered and fair": {client.Ordered(), client.Fair()},
		"key_in_flight":    {client.KeyInFlight(1)},
	} {
		for _, nested := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", nested ", nested), func(t *testing.T) {
				onStandalone(t, limitBatches, func(s *site) { checkLentKey(s, rules, nested) })
			})
		}
	}
}

func checkLentKey(s *site, rules []client.QueueOption, nested bool) {
	ctx := s.Context()
	q := s.queue(append(rules, client.NoInheritKey(), client.Prefetch(30), client.AutoExtend(time.Hour))...)
	next, stop := s.consume(q)
	defer stop()
	expect := func(value string) *client.Delivery {
		d := next()
		require.Equal(s, value, string(d.Value))
		return d
	}
	expectNoOther := func() {
		testenv.Sleep(time.Second)
		s.send(step("marker"))
		require.NoError(s, expect("marker").Ack(ctx))
	}
	keyed := func(value string) client.Message { return client.Message{Key: []byte("k"), Value: []byte(value)} }
	large := client.Message{Value: make([]byte, tenBatches*3/4)}

	s.send(step("first"))
	require.NoError(s, expect("first").Batch(ctx, []client.Message{step("part")}, large))
	part := expect("part")
	if nested {
		s.send(step("second"))
		require.NoError(s, expect("second").Batch(ctx, []client.Message{keyed("refused"), keyed("later")}, step("callback")))
	} else {
		s.send(keyed("refused"))
		s.send(keyed("later"))
	}
	refused := expect("refused")
	require.NoError(s, part.Then(ctx, keyed("a"), keyed("b")))
	require.ErrorIs(s, refused.Batch(ctx, []client.Message{step("part")}, large), protocol.Throttled)
	expectNoOther()
	require.NoError(s, refused.Snooze(ctx, time.Minute, flow.LimitPrefix+"THROTTLED"))

	testenv.Sleep(time.Second)
	s.send(step("after a"))
	a := expect("a")
	require.NoError(s, expect("after a").Ack(ctx))
	require.NoError(s, a.Then(ctx, step("last")))
	held := map[string]*client.Delivery{}
	for range 2 {
		d := next()
		held[string(d.Value)] = d
	}
	require.Contains(s, held, "b")
	require.NoError(s, held["b"].Ack(ctx))
	expectNoOther()
	require.NoError(s, held["last"].Ack(ctx))
	require.NoError(s, expect(string(large.Value)).Ack(ctx))
	testenv.Sleep(time.Minute)
	require.NoError(s, expect("refused").Batch(ctx, []client.Message{keyed("part")}, large))
}
