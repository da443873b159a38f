package lease_test

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/lease"
	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/broker/inproc"
	"github.com/millrace-mq/millrace/internal/testenv"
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

// A receive that went on could send a CREDIT before the previous one is answered, which ends the shared connection.
func TestAResponseThatWasFullTakesNothingMore(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		l, served := inproc.Listen(), make(chan error)
		go func() { served <- b.Server.Serve(l) }()
		defer func() { require.NoError(t, l.Close()); <-served }()
		sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10, Host: l.Host})
		defer sessions.Close()
		s := sessions.Enter(0, func() native.Dial {
			return func(ctx context.Context) (net.Conn, error) { return b.Dial(ctx, "", "") }
		})
		defer s.Leave()
		producer, err := b.Client().NewProducer()
		require.NoError(t, err)
		for range 3 {
			_, err := producer.Send(t.Context(), client.Message{Topic: "t"})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(t.Context()))

		in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 3, Create: true}
		offsets, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, in, &fullOnce{})
		require.NoError(t, err)
		require.Equal(t, []uint64{0}, offsets)
	})
}
