package client_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// distantConn delivers each write one round trip later, without blocking the writer.
type distantConn struct {
	net.Conn
	roundTrip time.Duration
	written   chan delayedWrite
	closed    chan struct{}
	once      sync.Once
}

type delayedWrite struct {
	due  time.Time
	data []byte
}

// distant is a link with that round trip. Connecting takes one, as with TCP.
func distant(roundTrip time.Duration) client.Option {
	return client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		select {
		case <-time.After(roundTrip):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		nc, err := memnet.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		c := &distantConn{Conn: nc, roundTrip: roundTrip, written: make(chan delayedWrite, 4096), closed: make(chan struct{})}
		go c.deliver()
		return c, nil
	})
}

func (c *distantConn) deliver() {
	for {
		select {
		case w := <-c.written:
			select {
			case <-time.After(time.Until(w.due)):
				_, _ = c.Conn.Write(w.data) // the reader sees the failure
			case <-c.closed:
				return
			}
		case <-c.closed:
			return
		}
	}
}

func (c *distantConn) Write(b []byte) (int, error) {
	select {
	case c.written <- delayedWrite{time.Now().Add(c.roundTrip), bytes.Clone(b)}:
		return len(b), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *distantConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// workFrom runs workers with default options over a link with that round trip, until the test ends.
func (q *jobQueue) workFrom(roundTrip time.Duration, workers int, h processHandler) {
	work, err := open(q.t, q.broker.Addr(), distant(roundTrip)).Queue("t", "g", client.DrainTimeout(time.Second))
	require.NoError(q.t, err)
	var done sync.WaitGroup
	done.Go(func() {
		_ = work.Work(q.t.Context(), workers, func(ctx context.Context, d *client.Delivery) error { return h(ctx, nil, d) })
	})
	q.t.Cleanup(done.Wait)
}

func TestPrefetchKeepsHandlersBusyOverSlowLinks(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		roundTrip, job      time.Duration
		workers, partitions int
	}{
		{ms / 2, 5 * ms, 1, 1}, {ms / 2, 5 * ms, 8, 4},
		{2 * ms, 5 * ms, 1, 4}, {2 * ms, 5 * ms, 8, 1},
		{30 * ms, 5 * ms, 1, 1}, {30 * ms, 5 * ms, 1, 4}, {30 * ms, 5 * ms, 8, 1}, {30 * ms, 5 * ms, 8, 4},
		{30 * ms, 50 * ms, 1, 1}, {30 * ms, 50 * ms, 8, 4},
		{120 * ms, 20 * ms, 1, 1}, {120 * ms, 20 * ms, 4, 4},
	} {
		runSubtest(t, fmt.Sprintf("%+v", c), func(t *testing.T) {
			warmUp, measured := 20*(c.roundTrip+c.job), 100*c.job
			q := newJobQueue(t, c.partitions)
			for p := range c.partitions {
				q.add(p, c.workers*int((warmUp+measured)/c.job), client.Normal, "")
			}
			var finished atomic.Int64
			var log jobLog
			q.workFrom(c.roundTrip, c.workers, func(ctx context.Context, _ *workerProcess, d *client.Delivery) error {
				defer finished.Add(1)
				return log.taking(c.job)(ctx, nil, d)
			})
			testenv.Sleep(warmUp)
			before := finished.Load()
			testenv.Sleep(measured)
			require.GreaterOrEqual(t, finished.Load()-before, int64(95*c.workers), "jobs, of 100 for each worker")
			log.requireFirstAttempts(t, len(log.all()))
		})
	}
}

func TestPrefetchedJobsAreReleasedBehindASlowJobOnASlowLink(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const roundTrip = 30 * time.Millisecond
		q := newJobQueue(t, 1)
		q.add(0, 200, client.Normal, "")
		q.add(0, 1, client.Normal, "slow")
		q.add(0, 100, client.Normal, "")
		var log jobLog
		blocked := make(chan struct{})
		q.workFrom(roundTrip, 1, func(ctx context.Context, _ *workerProcess, d *client.Delivery) error {
			if string(d.Value) == "slow" {
				close(blocked)
			}
			return log.taking(5*time.Millisecond)(ctx, nil, d)
		})
		<-blocked
		testenv.Sleep(roundTrip)
		require.Greater(t, q.counts().Leased, uint64(5))
		testenv.Sleep(4 * roundTrip)
		require.Equal(t, protocol.QueueCounts{Accepted: 301, Acked: 200, Leased: 1, Ready: 100}, q.counts())

		q.workFrom(roundTrip, 1, log.taking(5*time.Millisecond))
		testenv.Sleep(5 * time.Second)
		log.requireFirstAttempts(t, 301)
	})
}

func TestProducerConnectsPublishesAndClosesInFourRoundTrips(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const roundTrip = 100 * time.Millisecond
		q := newJobQueue(t, 4)
		began := time.Now()
		c, err := client.Open(t.Context(), q.broker.Addr(), distant(roundTrip))
		require.NoError(t, err)
		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t"})
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		require.NoError(t, c.Close())
		require.EqualValues(t, 4, time.Since(began)/roundTrip, "TCP, HELLO, OPEN and PRODUCE")
	})
}

// countingConn counts its writes.
type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

func TestWorkOnlyPingsWhenIdleAndStillFindsNewPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := newJobQueue(t, 2)
		testenv.Sleep(100 * time.Millisecond) // so that the timers of broker and client never fire together
		var writes, jobs atomic.Int64
		c := open(t, q.broker.Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return countingConn{nc, &writes}, err
		}))
		work, err := c.Queue("t", "g")
		require.NoError(t, err)
		var done sync.WaitGroup
		done.Go(func() {
			_ = work.Work(t.Context(), 1, func(context.Context, *client.Delivery) error { jobs.Add(1); return nil })
		})
		t.Cleanup(done.Wait)
		testenv.Sleep(23 * time.Second) // for the polls that follow a new connection
		writes.Store(0)
		testenv.Sleep(time.Minute)
		require.LessOrEqual(t, writes.Load(), int64(2+6), "a ping in 40 s on the shared connection, and one in 10 s on the worker's")

		_, err = open(t, q.broker.Addr()).AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 3}})
		require.NoError(t, err)
		q.add(2, 1, client.Normal, "")
		testenv.Sleep(11 * time.Second)
		require.EqualValues(t, 1, jobs.Load())
	})
}
