package lease_test

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fullOnce is full for a moment after its first message, as when other responses use up a shared budget.
type fullOnce struct{ encoded, asked int }

func (r *fullOnce) Encode(m lease.Message) uint64 { r.encoded++; return m.Receipt.Offset }
func (r *fullOnce) Check() error                  { return nil }

func (r *fullOnce) Full() bool {
	if r.encoded > 0 {
		r.asked++
	}
	return r.asked == 1
}

// enter returns a session with the broker, as the HTTP API has one.
func enter(t *testing.T, b *brokertest.Broker) *native.Session {
	l, served := inproc.Listen(), make(chan error)
	go func() { served <- b.Server.Serve(l) }()
	sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10, Host: l.Host})
	s := sessions.Enter(0, func() native.Dial {
		return func(ctx context.Context) (net.Conn, error) { return b.Dial(ctx, "", "") }
	})
	t.Cleanup(func() {
		s.Leave()
		sessions.Close()
		require.NoError(t, l.Close())
		<-served
	})
	return s
}

// A receive that went on could send a CREDIT before the previous one is answered, which ends the shared connection.
func TestAResponseThatWasFullTakesNothingMore(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		s := enter(t, b)
		producer, err := b.Client().NewProducer()
		require.NoError(t, err)
		for range 3 {
			_, err := producer.Send(t.Context(), client.Message{Topic: "t"})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(t.Context()))

		in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 3, Create: true}
		offsets, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, &in, &fullOnce{})
		require.NoError(t, err)
		require.Equal(t, []uint64{0}, offsets)
	})
}

func TestAReceiveWaitsForTheLongBackfillOfANewQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var slowReads atomic.Int32
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
			o.CheckpointBytes = 1024 // makes the steps of a backfill small
			o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && slowReads.Add(-1) >= 0 {
					time.Sleep(500 * time.Millisecond)
				}
				return nil
			})
		}})
		producer, err := b.Client().NewProducer()
		require.NoError(t, err)
		for range 200 {
			_, err := producer.Send(t.Context(), client.Message{Topic: "t", Lane: client.Low, Value: make([]byte, 150)})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(t.Context()))

		slowReads.Store(30) // far longer than the broker lets one request wait
		in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 1, Create: true}
		offsets, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, enter(t, b), &in, &fullOnce{})
		require.NoError(t, err)
		require.Equal(t, []uint64{0}, offsets)
	})
}
