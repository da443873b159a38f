package client_test

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The behavior suite has the rules of sets that all clients share.

// setWorker is a queue on which a test runs WorkMany.
type setWorker struct {
	t     *testing.T
	queue *client.Queue
	jobs  []client.Job
}

// newSetWorker stores n jobs with this value.
func newSetWorker(t *testing.T, c *client.Client, n int, value string, options ...client.QueueOption) *setWorker {
	q, err := c.Queue("t", "q", options...)
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	w := &setWorker{t: t, queue: q}
	for range n {
		ack, err := p.Send(t.Context(), client.Message{Topic: "t", Key: []byte("k"), Value: []byte(value)})
		require.NoError(t, err)
		w.jobs = append(w.jobs, ack.Job())
	}
	return w
}

// workFor runs WorkMany for a time.
func (w *setWorker) workFor(d time.Duration, opts client.SetOptions, handler client.SetHandler) {
	ctx, cancel := context.WithTimeout(w.t.Context(), d)
	defer cancel()
	require.NoError(w.t, w.queue.WorkMany(ctx, opts, handler))
}

func (w *setWorker) status(job int) client.JobStatus {
	status, err := w.queue.Status(w.t.Context(), w.jobs[job])
	require.NoError(w.t, err)
	return status
}

func TestWorkManyRefusesInvalidArguments(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newSetWorker(t, testenv.Start(t).Client(), 0, "").queue
		handler := func(context.Context, []*client.Delivery) error { return nil }
		for _, opts := range []client.SetOptions{{Size: -1}, {Size: 1001}, {Wait: -1}, {Concurrency: -1}, {Size: 1000, Concurrency: 101}} {
			require.ErrorIs(t, q.WorkMany(t.Context(), opts, handler), protocol.BadRequest, "%+v", opts)
		}
		require.ErrorIs(t, q.WorkMany(t.Context(), client.SetOptions{}, nil), protocol.BadRequest)
	})
}

func TestWorkManyStartsASetAt16MiB(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newSetWorker(t, testenv.Start(t).Client(), 33, strings.Repeat("x", 512<<10))
		var sizes []int
		w.workFor(time.Minute, client.SetOptions{Wait: time.Hour}, func(_ context.Context, set []*client.Delivery) error {
			sizes = append(sizes, len(set))
			return nil
		})
		require.Equal(t, []int{32}, sizes)
	})
}

func TestWorkManyBoundsConcurrentSetsOfRetries(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newSetWorker(t, testenv.Start(t).Client(), 8, "")
		var running atomic.Int32
		w.workFor(time.Minute, client.SetOptions{Size: 4, Concurrency: 2}, func(_ context.Context, set []*client.Delivery) error {
			assert.LessOrEqual(t, running.Add(1), int32(2))
			defer running.Add(-1)
			time.Sleep(time.Second)
			if set[0].Attempt == 1 {
				panic("out of paper")
			}
			return nil
		})
		for job := range w.jobs {
			require.Equal(t, protocol.StateAcked, w.status(job).State)
			require.Equal(t, 2, w.status(job).Attempts)
		}
	})
}

func TestWorkManyCancelsTheHandlerOnceAllJobsAreLost(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		w := newSetWorker(t, testenv.Start(t).Client(), 2, "", client.Visibility(time.Second))
		var cause error
		w.workFor(time.Minute, client.SetOptions{Size: 2}, func(ctx context.Context, set []*client.Delivery) error {
			for i, d := range set {
				time.Sleep(10 * time.Second)
				assert.NoError(t, ctx.Err())
				assert.NoError(t, d.Context().Err())
				_, err := w.queue.Cancel(t.Context(), w.jobs[i])
				assert.NoError(t, err)
				<-d.Context().Done()
			}
			<-ctx.Done()
			cause = context.Cause(ctx)
			return cause
		})
		require.ErrorIs(t, cause, protocol.LeaseLost)
	})
}

func TestWorkManyFillsItsSetsAgainUnderABacklog(t *testing.T) {
	for _, concurrency := range []int{1, 2} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			w := newSetWorker(t, c, 1, "")
			sizes := make(chan int, 1000)
			var first sync.Once
			options := client.SetOptions{Size: 20, Concurrency: concurrency}
			w.workFor(time.Minute, options, func(_ context.Context, set []*client.Delivery) error {
				first.Do(func() { publishKeys(t, c, 200) })
				time.Sleep(300 * time.Millisecond)
				sizes <- len(set)
				return nil
			})
			require.Len(t, sizes, 1+200/20)
		})
	}
}

func TestWorkManyKeepsItsWaitAfterAFullSet(t *testing.T) {
	for _, partitions := range []int{1, 8} {
		testenv.Run(t, func(t *testing.T) {
			c := testenv.Start(t).Client()
			_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(partitions))
			require.NoError(t, err)
			w := newSetWorker(t, c, 0, "")
			publishKeys(t, c, 21)
			var sizes []int
			w.workFor(time.Minute, client.SetOptions{Size: 20}, func(_ context.Context, set []*client.Delivery) error {
				sizes = append(sizes, len(set))
				if len(sizes) == 1 { // this job comes too late for the set of the one that is left
					time.AfterFunc(time.Second+25*time.Millisecond, func() { publishKeys(t, c, 1) })
				}
				time.Sleep(time.Second)
				return nil
			})
			require.Equal(t, []int{20, 1, 1}, sizes)
		})
	}
}

func TestWorkManyMakesFewRequestsForEachSet(t *testing.T) {
	const jobs = 6400
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(64))
		require.NoError(t, err)
		w := newSetWorker(t, c, 0, "")
		publishKeys(t, c, jobs)
		handled := 0
		w.workFor(time.Minute, client.SetOptions{}, func(_ context.Context, set []*client.Delivery) error {
			handled += len(set)
			return nil
		})
		require.Equal(t, jobs, handled)
		counts := map[string]uint64{}
		for _, s := range b.Server.Stats() {
			counts[s.Name] = s.Value
		}
		require.Less(t, counts["delivers"], uint64(jobs/25))
		require.Less(t, counts["requests"], uint64(jobs/10)) // half of that opens the partitions and subscribes
	})
}

// publishKeys stores n jobs with different keys, in batches.
func publishKeys(t *testing.T, c *client.Client, n int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range n {
		m := client.Message{Topic: "t", Key: []byte(strconv.Itoa(i)), Value: []byte("job")}
		require.NoError(t, p.AsyncContext(t.Context(), m, func(_ client.Ack, err error) { assert.NoError(t, err) }))
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestWorkManyInterceptsEachJob(t *testing.T) {
	type offsetKey struct{}
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client(client.InterceptHandlers(func(next client.Handler) client.Handler {
			return func(ctx context.Context, d *client.Delivery) error {
				return next(context.WithValue(ctx, offsetKey{}, d.Offset), d)
			}
		}))
		var seen []any
		newSetWorker(t, c, 3, "").workFor(time.Minute, client.SetOptions{}, func(ctx context.Context, set []*client.Delivery) error {
			assert.Nil(t, ctx.Value(offsetKey{}))
			for _, d := range set {
				seen = append(seen, d.Context().Value(offsetKey{}))
			}
			return nil
		})
		require.Equal(t, []any{uint64(0), uint64(1), uint64(2)}, seen)
	})
}

func TestAnInterceptorThatHoldsOneJobDoesNotDelayTheAcksOfItsSet(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client(client.InterceptHandlers(func(next client.Handler) client.Handler {
			return func(ctx context.Context, d *client.Delivery) error {
				err := next(ctx, d)
				if d.Offset == 0 {
					time.Sleep(2 * time.Second)
				}
				return err
			}
		}))
		w := newSetWorker(t, c, 2, "", client.Visibility(time.Hour))
		var working sync.WaitGroup
		defer working.Wait()
		working.Go(func() {
			opts := client.SetOptions{Size: 2, Wait: time.Hour}
			// The set ends after the stop, so that no request for more jobs takes the ack along.
			w.workFor(time.Second/2, opts, func(context.Context, []*client.Delivery) error {
				time.Sleep(time.Second)
				return nil
			})
		})
		testenv.Sleep(time.Second + 50*time.Millisecond)
		require.Equal(t, protocol.StateLeased, w.status(0).State)
		require.Equal(t, protocol.StateAcked, w.status(1).State)
	})
}

func TestWorkManyWarnsOfSettingsThatWorkAgainstSets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		logged := &system.Output{}
		c := testenv.Start(t).Client(client.Logger(slog.New(slog.NewTextHandler(logged, nil))))
		w := newSetWorker(t, c, 5, "")
		_, err := w.queue.Ensure(t.Context())
		require.NoError(t, err)
		settings := []protocol.Setting{{ID: protocol.SettingMaxAttempts, Value: 1}, {ID: protocol.SettingMaxInFlight, Value: 2}}
		_, err = c.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Settings: settings})
		require.NoError(t, err)
		w.workFor(time.Minute, client.SetOptions{}, func(context.Context, []*client.Delivery) error { return nil })
		require.Equal(t, 1, strings.Count(logged.String(), "max_attempts=1, so one error dead-letters a whole set"))
		require.Equal(t, 1, strings.Count(logged.String(), "max_in_flight=2, so sets of 100 jobs may not fill"))
		require.Equal(t, protocol.StateAcked, w.status(4).State)
	})
}

func TestWorkManyEndsWithItsQueueWhileASetWaits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		q := newSetWorker(t, c, 1, "").queue
		deleted := make(chan error, 1) // the worker may learn of the deletion before its response arrives
		time.AfterFunc(time.Second, func() { deleted <- c.DeleteSubscription(t.Context(), "t", "q") })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := q.WorkMany(ctx, client.SetOptions{Wait: time.Hour}, func(context.Context, []*client.Delivery) error {
			assert.Fail(t, "the set has started")
			return nil
		})
		require.NoError(t, <-deleted)
		require.ErrorIs(t, err, protocol.UnknownSubscription)
		require.NoError(t, ctx.Err())
	})
}
