package lease_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func newReceiver() *lease.Receiver { return &lease.Receiver{Log: slog.New(slog.DiscardHandler)} }

// dialSession returns a session with a broker in another process, as a gateway has one.
func dialSession(t *testing.T, dial native.Dial) *native.Session {
	sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
	s := sessions.Enter(0, func() native.Dial { return dial })
	t.Cleanup(func() {
		s.Leave()
		sessions.Close()
	})
	return s
}

// fillPartitions creates the queue jobs, and publishes n copies of each message to each of its partitions.
func fillPartitions(t *testing.T, c *client.Client, partitions, n int, messages ...client.Message) *client.Queue {
	_, err := c.EnsureTopic(t.Context(), jobs.Topic, client.TopicPartitions(partitions))
	require.NoError(t, err)
	q, err := c.Queue(jobs.Topic, jobs.Name)
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	producer, err := c.NewProducer()
	require.NoError(t, err)
	for p := range uint32(partitions) {
		for _, m := range messages {
			m.Topic, m.Partition = jobs.Topic, client.Partition(p)
			for range n {
				_, err := producer.Send(t.Context(), m)
				require.NoError(t, err)
			}
		}
	}
	require.NoError(t, producer.Close(t.Context()))
	return q
}

// A receive that went on would lease the whole backlog, and hide it from workers that have the memory for it.
func TestAReceiveLeasesNothingMoreAfterAMessageThatItHasNoMemoryFor(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fillPartitions(t, b.Client(), 1, 3, client.Message{Value: make([]byte, 500<<10)})
		s, receiver := enter(t, b), newReceiver()

		errNoMemory := errors.New("no memory")
		var refused atomic.Int32
		in := lease.Request{Queue: jobs, Max: 1, Reserve: func(int) error {
			refused.Add(1)
			return errNoMemory
		}}
		_, _, err := lease.Receive(t.Context(), receiver, s, &in, receipts{})
		require.ErrorIs(t, err, errNoMemory)
		require.EqualValues(t, 1, refused.Load(), "deliveries")

		got, _, err := lease.Receive(t.Context(), receiver, s, &lease.Request{Queue: jobs, Max: 3}, attempts{func() {}})
		require.NoError(t, err)
		require.Equal(t, []uint16{1, 1, 1}, got)
	})
}

// notifyingAttempts is a response that calls encoded for each message.
type notifyingAttempts struct {
	attempts
	encoded func()
}

func (r notifyingAttempts) Encode(m lease.Message) uint16 {
	r.encoded()
	return m.Attempt
}

func TestAMessageThatArrivesTooLateForTheResponseCostsNoAttempt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		q := fillPartitions(t, b.Client(), 2, 1, client.Message{})
		visibility := time.Duration(protocol.SettingVisibility.Spec().Default) * time.Millisecond
		var network testenv.LateAnswers
		var delayNext atomic.Bool
		s := dialSession(t, func(ctx context.Context) (net.Conn, error) {
			conn, err := network.Dialer(b.Dial)(ctx, "", "")
			return watchedConn{conn, func() {
				if delayNext.Swap(false) {
					network.Hold(visibility / 2) // longer than a receive with a message waits for another
				}
			}}, err
		})
		response := notifyingAttempts{
			encoded: func() { delayNext.Store(true) }, // the next request goes to the other partition
			attempts: attempts{checked: func() {
				for p := range uint32(2) {
					status, err := q.Status(t.Context(), client.JobAt(p, 0))
					require.NoError(t, err)
					require.Equal(t, protocol.StateLeased, status.State)
				}
			}},
		}
		in := lease.Request{Queue: jobs, Max: 2}
		got, _, err := lease.Receive(t.Context(), newReceiver(), s, &in, response)
		require.NoError(t, err)
		require.Len(t, got, 1)

		got, _, err = lease.Receive(t.Context(), newReceiver(), s, &in, attempts{func() {}})
		require.NoError(t, err)
		require.Equal(t, []uint16{1}, got, "the late message is ready for its first attempt")
	})
}

func TestASlowLeaderDoesNotHoldUpTheMessagesOfAnother(t *testing.T) {
	const backlog, quick, slow = 10, 0, 1
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		fillPartitions(t, c.Client(), 2, backlog, client.Message{})
		c.Settle()
		c.Transfer(jobs.Topic, quick, c.Nodes[quick])
		c.Transfer(jobs.Topic, slow, c.Nodes[slow])
		c.Settle()
		c.Nodes[slow].SetRoundTrip(200 * time.Millisecond)
		s := dialSession(t, func(ctx context.Context) (net.Conn, error) { return c.Dial(ctx, "", c.Nodes[quick].Addr) })

		receiver := newReceiver()
		var partitions []uint32
		for range 2 * backlog {
			got, _, err := lease.Receive(t.Context(), receiver, s, &lease.Request{Queue: jobs, Max: 1}, receipts{})
			require.NoError(t, err)
			require.Len(t, got, 1)
			partitions = append(partitions, got[0].Partition)
		}
		// With equal turns, the partitions would alternate to the end.
		require.NotContains(t, partitions[len(partitions)-backlog/2:], uint32(quick), "the order was %v", partitions)
	})
}
