package integration

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// narrowConn receives a byte per microsecond.
type narrowConn struct{ net.Conn }

func (c narrowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	time.Sleep(time.Duration(n) * time.Microsecond)
	return n, err
}

func readInSession(ctx context.Context, s *native.Session, behind bool) error {
	in := native.NewInbox()
	in.Behind = behind
	_, _, err := s.Subscribe(ctx, "t", 0, in, 0, protocol.OpSubscribe, func(id uint32) native.Message {
		return &protocol.Subscribe{Subscription: id, From: protocol.Start, Credit: 1 << 20}
	})
	return err
}

func TestReadsDoNotDelayOtherRequestsOfTheirSession(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, all := testenv.Start(t), native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
		defer all.Close()
		producer, err := b.Client().NewProducer()
		require.NoError(t, err)
		_, err = producer.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 900_000)})
		require.NoError(t, err)
		s := all.Enter(0, func() native.Dial {
			return func(ctx context.Context) (net.Conn, error) {
				conn, err := b.Dial(ctx, "", "")
				return narrowConn{conn}, err
			}
		})
		defer s.Leave()

		beforeTheMessage, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		for _, behind := range []bool{true, false} {
			require.NoError(t, readInSession(beforeTheMessage, s, behind))
			testenv.Sleep(10 * time.Millisecond)
			_, err = s.Inspect(beforeTheMessage, "t", false)
			require.NoError(t, err)
		}
	})
}

func TestReadsShareALinkIfNoOtherOpens(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, all := testenv.Start(t), native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
		defer all.Close()
		full := false
		s := all.Enter(0, func() native.Dial {
			return func(ctx context.Context) (net.Conn, error) {
				if full {
					return nil, protocol.Quota
				}
				return b.Dial(ctx, "", "")
			}
		})
		defer s.Leave()
		_, err := s.Inspect(t.Context(), "t", true)
		require.NoError(t, err)
		full = true
		require.NoError(t, readInSession(t.Context(), s, false))
	})
}
