package integration

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// jobQueue creates the queue q of the topic jobs, or changes its settings, and publishes n jobs.
func jobQueue(t *testing.T, c *client.Client, n int, options ...client.QueueOption) *client.Queue {
	q, err := c.Queue("jobs", "q", options...)
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for range n {
		require.NoError(t, p.Async(client.Message{Topic: "jobs", Value: []byte("job")}, nil))
	}
	require.NoError(t, p.Close(t.Context()))
	return q
}

// startWorkers counts the jobs that start until the test ends. handle may be nil.
func startWorkers(t *testing.T, q *client.Queue, n int, handle client.Handler) *atomic.Int64 {
	started, ended := new(atomic.Int64), make(chan struct{})
	go func() {
		defer close(ended)
		_ = q.Work(t.Context(), n, func(ctx context.Context, d *client.Delivery) error { // the tests check what it has done
			started.Add(1)
			if handle == nil {
				return nil
			}
			return handle(ctx, d)
		})
	}()
	t.Cleanup(func() { <-ended })
	return started
}

func TestStatusReadsOnlyWhereTheJobWasWorked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const jobs = 8200
		var read atomic.Int64
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead {
					read.Add(op.Size)
				}
				return nil
			})
		}})
		q := jobQueue(t, b.Client(), jobs)
		resultOf := func(offset uint64) string { return fmt.Sprintf("%0*d", protocol.MaxResult, offset) }
		startWorkers(t, q, 64, func(ctx context.Context, d *client.Delivery) error { return d.AckWithResult(ctx, resultOf(d.Offset)) })
		testenv.Sleep(10 * time.Second)
		for _, restart := range []func(){func() {}, func() { b.Restart(false) }, func() { b.Restart(true) }} {
			restart()
			for _, offset := range []uint64{0, jobs / 2, jobs - 1} {
				read.Store(0)
				s, err := q.Status(t.Context(), client.JobAt(0, offset))
				require.NoError(t, err)
				require.Equal(t, resultOf(offset), s.Result)
				require.Positive(t, read.Load())
				require.Less(t, read.Load(), int64(jobs*protocol.MaxResult/4))
			}
		}
	})
}

func TestStatusFollowsTransactionsMovesAndRestarts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, ctx := testenv.Start(t), t.Context()
		c := b.Client()
		q := jobQueue(t, c, 0, client.RetryBackoff(time.Hour, time.Hour))
		p, err := c.NewProducer()
		require.NoError(t, err)
		send := func(id string, delay time.Duration) client.Ack {
			ack, err := p.Send(ctx, client.Message{Topic: "jobs", ID: id, Value: []byte(id), Delay: delay})
			require.NoError(t, err)
			return ack
		}
		startWorkers(t, q, 1, func(ctx context.Context, d *client.Delivery) error {
			if d.MessageID() == "verbose" {
				return d.AckWithResult(ctx, strings.Repeat("x", client.MaxResultBytes+1))
			}
			return d.AckAndSendAtomic(ctx, p, client.Message{Topic: "next"})
		})
		moved := send("moved", time.Hour)
		require.NoError(t, raw.Of(c).Ask(ctx, protocol.OpScheduleFireNow, "jobs", &protocol.ScheduleTicket{Index: moved.Ticket}, &protocol.ScheduleReply{}))
		s, err := q.Wait(ctx, moved.Job())
		require.NoError(t, err)
		require.Equal(t, protocol.StateAcked, s.State)

		verbose := send("verbose", 0)
		testenv.Sleep(time.Second)
		b.Restart(true) // a checkpoint has no errors
		s, err = q.Status(ctx, verbose.Job())
		require.NoError(t, err)
		require.Contains(t, s.Error, "TOO_LARGE")

		_, err = c.AlterTopic(ctx, "jobs", protocol.TopicSettings{{ID: protocol.SettingIDWindow, Value: 5000}})
		require.NoError(t, err)
		send("patient", time.Minute)
		var waiting sync.WaitGroup
		waiting.Go(func() { s, err = q.Wait(ctx, client.JobWithID("patient")) })
		testenv.Sleep(time.Second)
		b.Stop()
		testenv.Sleep(49 * time.Second)
		b.Resume()
		waiting.Wait()
		require.NoError(t, err, "the wait outlasts the outage and the ID")
		require.Equal(t, protocol.StateAcked, s.State)
		_, err = q.Status(ctx, client.JobWithID("patient"))
		require.ErrorIs(t, err, protocol.UnknownJob)
		for _, job := range []client.Job{{}, client.Ack{Topic: "next"}.Job()} {
			_, err = q.Status(ctx, job)
			require.ErrorIs(t, err, protocol.BadRequest)
		}
	})
}

func TestStatusDoesNotReportAnAckThatAFailoverLoses(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		jobQueue(t, c.Client(), 1)
		leader := c.Leader("jobs", 0)
		q := jobQueue(t, leader.Client(), 0)
		startWorkers(t, q, 1, func(context.Context, *client.Delivery) error {
			leader.Isolate()
			return nil
		})
		testenv.Sleep(100 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_, err := q.Status(ctx, client.JobAt(0, 0))
		require.Error(t, err)
		c.Heal()
	})
}

func TestRateIsReachedAndCanBeChanged(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		started := startWorkers(t, jobQueue(t, c, 1000, client.Rate(1, time.Hour)), 4, nil)
		testenv.Sleep(time.Second)
		require.EqualValues(t, 1, started.Load())
		for _, period := range []time.Duration{time.Minute, 200 * time.Millisecond} {
			jobQueue(t, c, 0, client.Rate(100, period))
			testenv.Sleep(500 * time.Millisecond)
			started.Store(0)
			testenv.Sleep(period)
			require.InDelta(t, 100, started.Load(), 5)
		}
		q := jobQueue(t, c, 0, client.Rate(0, 0))
		testenv.Sleep(100 * time.Millisecond)
		s, err := q.Status(t.Context(), client.JobAt(0, 999))
		require.NoError(t, err)
		require.True(t, s.Ended())
	})
}

func TestPrefetchDoesNotTurnARateIntoABurst(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := jobQueue(t, testenv.Start(t).Client(), 100, client.Rate(5, time.Second), client.Prefetch(100))
		started := startWorkers(t, q, 1, func(_ context.Context, d *client.Delivery) error {
			if d.Offset == 0 {
				time.Sleep(10 * time.Second)
			}
			return nil
		})
		testenv.Sleep(10*time.Second + 100*time.Millisecond)
		require.EqualValues(t, 1+4, started.Load())
	})
}

func TestALeaderWithoutAQuorumDeliversNothingAtARate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		jobQueue(t, c.Client(), 200, client.Rate(20, time.Second))
		leader := c.Leader("jobs", 0)
		q := jobQueue(t, leader.Client(), 0)
		var started atomic.Int64
		for range 20 {
			startWorkers(t, q, 1, func(context.Context, *client.Delivery) error {
				started.Add(1)
				return nil
			})
		}
		testenv.Sleep(time.Second + 25*time.Millisecond)
		leader.Isolate()
		started.Store(0)
		testenv.Sleep(600 * time.Millisecond)
		require.Zero(t, started.Load())
		c.Heal()
	})
}

func TestANewPartitionAddsNoBurst(t *testing.T) {
	for name, start := range map[string]func(*testing.T) *client.Client{
		"standalone": func(t *testing.T) *client.Client { return testenv.Start(t).Client() },
		"cluster":    func(t *testing.T) *client.Client { return clustertest.Start(t).Client() },
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const rate, partitions = 8, 8
				c := start(t)
				q := jobQueue(t, c, 100, client.Rate(rate, time.Second))
				began, started := time.Now(), startWorkers(t, q, 16, nil)
				testenv.Sleep(2 * time.Second)
				_, err := c.AlterTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}})
				require.NoError(t, err)
				p, err := c.NewProducer()
				require.NoError(t, err)
				for i := range 200 {
					require.NoError(t, p.Async(client.Message{Topic: "jobs", Key: fmt.Append(nil, i)}, nil))
				}
				require.NoError(t, p.Close(t.Context()))
				later := startWorkers(t, q, 16, nil) // the others take seconds to find the new partitions
				for range 100 {
					testenv.Sleep(50 * time.Millisecond)
					require.LessOrEqual(t, float64(started.Load()+later.Load()), rate*(time.Since(began).Seconds()+1))
				}
				require.Greater(t, started.Load()+later.Load(), int64(5*rate))
			})
		})
	}
}

func TestASnoozedJobKeepsItsKeyAcrossRestarts(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		q := jobQueue(t, b.Client(), 0, client.Ordered(), client.MaxAttempts(1))
		p, err := b.Client().NewProducer()
		require.NoError(t, err)
		for range 2 {
			_, err = p.Send(t.Context(), client.Message{Topic: "jobs", Key: []byte("k")})
			require.NoError(t, err)
		}
		order := make(chan uint64, 8)
		startWorkers(t, q, 2, func(_ context.Context, d *client.Delivery) error {
			order <- d.Offset
			if len(order) == 1 {
				return client.Snooze(time.Minute, nil)
			}
			return nil
		})
		for _, clean := range []bool{false, true} {
			testenv.Sleep(10 * time.Second)
			b.Restart(clean)
		}
		testenv.Sleep(time.Minute)
		require.Len(t, order, 3)
		require.Equal(t, []uint64{0, 0, 1}, []uint64{<-order, <-order, <-order})
	})
}

func TestAnUnavailablePartitionHidesNoOtherID(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().CreateTopic(t.Context(), "jobs", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}, {ID: protocol.SettingReplicas, Value: 1}}, false)
		require.NoError(t, err)
		p, err := c.Client().NewProducer()
		require.NoError(t, err)
		ack, err := p.Send(t.Context(), client.Message{Topic: "jobs", ID: "here"})
		require.NoError(t, err)
		leader := c.Leader("jobs", ack.Partition)
		q := jobQueue(t, leader.Client(), 0)
		c.Others(leader)[0].Kill()
		testenv.Sleep(10 * time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = q.Status(ctx, client.JobWithID("here"))
		require.NoError(t, err)
		require.NoError(t, ctx.Err(), "it waited for the missing leader")
		_, err = q.Status(ctx, client.JobWithID("elsewhere"))
		require.ErrorIs(t, err, context.DeadlineExceeded, "the unavailable partition may have it")
	})
}
