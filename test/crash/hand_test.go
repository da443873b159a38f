package crash

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

const (
	logTopic   = "log"
	jobTopic   = "jobs"
	drainGroup = "workers"
	members    = "members"
)

// drainPatience is how long things that must happen may take on a busy machine.
const drainPatience = 2 * time.Minute

// quickBackoff makes a client reconnect at once.
func quickBackoff() client.Option { return client.Backoff(2*time.Millisecond, 20*time.Millisecond) }

// open connects a client, which the caller closes.
func open(t *testing.T, b *brokertest.Broker) *client.Client {
	c, err := client.Open(context.Background(), b.Addr(), client.Dialer(b.Dial), quickBackoff())
	require.NoError(t, err)
	return c
}

// leaving begins to stop a broker and returns when its clients are asked to leave; stopped is closed at the end.
func leaving(t *testing.T, b *brokertest.Broker) (stopped chan struct{}) {
	t.Helper()
	server := b.Server
	stopped = make(chan struct{})
	go func() { defer close(stopped); b.Stop() }()
	synctest.Wait()
	require.Equal(t, adminwire.DrainLeaves, server.Progress().State)
	return stopped
}

// clocked starts a broker whose clock can be set ahead while it is stopped, in ns.
func clocked(t *testing.T) (b *brokertest.Broker, ahead *atomic.Int64) {
	ahead = new(atomic.Int64)
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
		o.Now = func() int64 { return time.Now().UnixNano() + ahead.Load() }
	}}), ahead
}

func publish(t *testing.T, b *brokertest.Broker, topic string, n int) {
	t.Helper()
	c := open(t, b)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range n {
		_, err := p.Send(context.Background(), client.Message{Topic: topic, Value: []byte(fmt.Sprint(i))})
		require.NoError(t, err)
	}
	require.NoError(t, c.Close())
}

// TestWhatAWorkerHoldsIsSettledBeforeTheBrokerIsGone stops a broker for longer than leases last. The message that the
// worker has in hand is settled before, and those behind it, which it did not see, are given back: each is
// delivered once.
func TestWhatAWorkerHoldsIsSettledBeforeTheBrokerIsGone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const messages, visibility = 12, time.Hour
		b, ahead := clocked(t)
		publish(t, b, jobTopic, messages)
		c := open(t, b)
		q, err := c.Queue(jobTopic, drainGroup, client.Prefetch(8), client.Visibility(visibility))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		took, settle := make(chan struct{}), make(chan struct{})
		attempts := map[string][]int{} // owned by the loop until it is over
		over := make(chan struct{})
		go func() {
			defer close(over)
			for d, err := range q.Deliveries(ctx) {
				if err != nil {
					if ctx.Err() == nil {
						t.Errorf("deliveries: %v", err)
					}
					return
				}
				if len(attempts) == 0 {
					close(took)
					<-settle
				}
				attempts[string(d.Value)] = append(attempts[string(d.Value)], d.Attempt)
				if err := d.Ack(ctx); err != nil {
					t.Errorf("%s: %v", d, err)
				}
				if len(attempts) == messages {
					cancel()
				}
			}
		}()
		<-took
		jobs, err := b.Broker.Topic(jobTopic)
		require.NoError(t, err)
		leased := func() uint64 {
			info, err := jobs.Subscription(&protocol.SubscriptionName{Name: drainGroup})
			require.NoError(t, err)
			return info.Counts.Leased
		}
		require.Greater(t, leased(), uint64(1))
		stopped := leaving(t, b)
		testenv.Sleep(10 * time.Second) // a broker that did not wait would be gone by now
		require.EqualValues(t, 1, leased(), "what it did not see is given back")
		select {
		case <-stopped:
			require.Fail(t, "the broker is gone with a message in the worker's hand")
		default:
		}
		close(settle)
		<-stopped
		ahead.Store(int64(2 * visibility)) // leases that are left end, and each of them is an attempt
		b.Resume()
		select {
		case <-over:
		case <-time.After(drainPatience):
			require.Fail(t, "not everything is delivered")
		}
		require.Len(t, attempts, messages)
		for value, list := range attempts {
			require.Equal(t, []int{1}, list, "message %s", value)
		}
		require.NoError(t, c.Close())
	})
}

// TestWhatAMemberFinishedIsCommittedBeforeTheBrokerIsGone stops a broker while a member has a batch in hand. The member
// ends while the broker is away: the next consumer begins after the batch.
func TestWhatAMemberFinishedIsCommittedBeforeTheBrokerIsGone(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const messages = 10
		b := testenv.Start(t)
		publish(t, b, logTopic, messages)
		c := open(t, b)
		g, err := c.JoinGroup(members, []string{logTopic}, client.InitialPosition(protocol.Start))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		took, finish := make(chan struct{}), make(chan struct{})
		over := make(chan struct{})
		end := uint64(0) // of what was finished
		go func() {
			defer close(over)
			for batch, err := range g.Batches(ctx) {
				if err != nil {
					if ctx.Err() == nil {
						t.Errorf("batches: %v", err)
					}
					return
				}
				for range batch.Records() {
				}
				if end == 0 {
					close(took)
					<-finish
				}
				end = batch.End()
			}
		}()
		<-took
		stopped := leaving(t, b)
		testenv.Sleep(2 * time.Second) // longer than an idle client is given to hang up
		select {
		case <-stopped:
			require.Fail(t, "the broker is gone with a batch in the member's hand")
		default:
		}
		close(finish)
		<-stopped
		cancel()
		<-over
		require.NoError(t, c.Close())
		b.Resume()
		c = open(t, b)
		list, err := c.Committed(context.Background(), members, logTopic)
		require.NoError(t, err)
		require.Len(t, list, 1)
		require.NotZero(t, end)
		require.Equal(t, end, list[0].Committed)
		require.NoError(t, c.Close())
	})
}

// TestAWorkerThatNeverSettlesIsCutInTime: the drain time is all that it has.
func TestAWorkerThatNeverSettlesIsCutInTime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		publish(t, b, jobTopic, 1)
		c := open(t, b)
		q, err := c.Queue(jobTopic, drainGroup)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(context.Background())
		took, done := make(chan struct{}), make(chan struct{})
		over := make(chan struct{})
		go func() {
			defer close(over)
			for range q.Deliveries(ctx) {
				close(took)
				<-done
				return
			}
		}()
		<-took
		short, stop := context.WithTimeout(context.Background(), 30*time.Second)
		defer stop()
		server := b.Server
		if err := server.Shutdown(short); err != nil { // either side may be the first to see that the time is over
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		require.Zero(t, server.Progress().Connections)
		close(done)
		cancel()
		<-over
		require.NoError(t, c.Close())
	})
}
