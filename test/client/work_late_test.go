package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

const lateVisibility = 2 * time.Second

// lateScene is an ordered queue with a worker whose deliveries can be delayed.
type lateScene struct {
	*testing.T
	broker  *brokertest.Broker
	network testenv.LateAnswers

	mu      sync.Mutex
	started []string
}

func runLate(t *testing.T, test func(s *lateScene)) {
	testenv.Run(t, func(t *testing.T) { test(&lateScene{T: t, broker: testenv.Start(t)}) })
}

func (s *lateScene) queue(c *client.Client) *client.Queue {
	q, err := c.Queue("t", "q", client.Ordered(), client.Visibility(lateVisibility), client.RetryBackoff(0, 0))
	require.NoError(s, err)
	return q
}

// work starts a worker that records its attempts, and takes some time for each.
func (s *lateScene) work(name string, takes time.Duration) {
	c := s.broker.Client()
	if name == "late" {
		c = s.broker.Client(client.Dialer(s.network.Dialer(s.broker.Dial)))
	}
	q, ended := s.queue(c), make(chan error)
	go func() {
		ended <- q.Work(s.Context(), 2, func(ctx context.Context, d *client.Delivery) error {
			s.mu.Lock()
			s.started = append(s.started, fmt.Sprint(name, " ", string(d.Value), d.Attempt))
			s.mu.Unlock()
			time.Sleep(takes)
			return ctx.Err()
		})
	}()
	s.Cleanup(func() { require.NoError(s, <-ended) })
	testenv.Sleep(100 * time.Millisecond)
}

func (s *lateScene) publish(values ...string) {
	p, err := s.broker.Client().NewProducer()
	require.NoError(s, err)
	for _, value := range values {
		_, err := p.Send(s.Context(), client.Message{Topic: "t", Key: []byte("k"), Value: []byte(value)})
		require.NoError(s, err)
	}
	require.NoError(s, p.Close(s.Context()))
}

func (s *lateScene) expect(started ...string) {
	s.Helper()
	testenv.Sleep(5 * lateVisibility)
	s.mu.Lock()
	defer s.mu.Unlock()
	require.Equal(s, started, s.started)
}

func TestADeliveryThatArrivesAfterItsLeaseDoesNotStart(t *testing.T) {
	runLate(t, func(s *lateScene) {
		s.work("late", 0)
		s.network.Hold(lateVisibility * 3 / 2)
		s.publish("a", "b")
		testenv.Sleep(time.Millisecond) // otherwise the other worker can ask before the broker has leased the job
		s.work("other", 0)
		s.expect("other a2", "other b1")
	})
}

func TestADeliveryThatArrivesWithinItsLeaseLosesNoAttempt(t *testing.T) {
	for _, percent := range []time.Duration{30, 60, 90} {
		runLate(t, func(s *lateScene) {
			s.work("late", 2*lateVisibility)
			s.network.Hold(lateVisibility * percent / 100)
			s.publish("a")
			s.expect("late a1")
		})
	}
}

func TestAnIdleWorkerConfirmsTheLeaseAndLosesNoAttempt(t *testing.T) {
	runLate(t, func(s *lateScene) {
		s.work("late", 0)
		const jobs = 8
		for i := range time.Duration(jobs) {
			testenv.Sleep(10*lateVisibility + i*lateVisibility/jobs)
			s.publish("a")
		}
		s.expect(slices.Repeat([]string{"late a1"}, jobs)...)
		stats, err := s.broker.Client().Stats(s.Context())
		require.NoError(s, err)
		require.EqualValues(s, 2*jobs, stats.Get("settles"), "an extension and an ack for each job")
	})
}

func TestAnAttemptIsCancelledBeforeTheNextOneStarts(t *testing.T) {
	runLate(t, func(s *lateScene) {
		// A slow hook holds up the consumer's goroutine, which has cancelled one of the two lost attempts by then.
		slowHook := client.QueueHooks{LeaseLost: func(*client.Delivery, error) { time.Sleep(time.Millisecond) }}
		q, err := s.broker.Client().Queue("t", "q", client.Visibility(time.Hour), client.RetryBackoff(0, 0), client.WithQueueHooks(slowHook))
		require.NoError(s, err)
		s.publish("a", "b")
		ctx, stop := context.WithCancel(s.Context())
		first, causes := [2]context.Context{}, make(chan error, 2)
		go func() {
			defer stop()
			testenv.Sleep(time.Second)
			s.broker.Advance(2 * time.Hour)
			testenv.Sleep(time.Second)
		}()
		require.NoError(s, q.Work(ctx, 4, func(ctx context.Context, d *client.Delivery) error {
			s.mu.Lock()
			if d.Attempt > 1 {
				defer s.mu.Unlock()
				causes <- context.Cause(first[d.Offset])
				return nil
			}
			first[d.Offset] = ctx
			s.mu.Unlock()
			<-ctx.Done()
			return ctx.Err()
		}))
		require.Len(s, causes, 2)
		require.ErrorIs(s, <-causes, protocol.LeaseLost)
		require.ErrorIs(s, <-causes, protocol.LeaseLost)
	})
}
