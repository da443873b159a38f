package lease_test

import (
	"context"
	"fmt"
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
)

// attempts is a response with the attempts of its messages. It calls checked before the leases are extended.
type attempts struct{ checked func() }

func (attempts) Encode(m lease.Message) uint16 { return m.Attempt }
func (attempts) Full() bool                    { return false }
func (a attempts) Check() error                { a.checked(); return nil }

// watchedConn calls writes before each write.
type watchedConn struct {
	net.Conn
	writes func()
}

func (c watchedConn) Write(b []byte) (int, error) {
	c.writes()
	return c.Conn.Write(b)
}

func TestAReceiveReturnsNoMessageWhoseLeaseHasEnded(t *testing.T) {
	const visibility = time.Second
	for _, late := range []string{"delivery", "extension"} {
		t.Run(fmt.Sprint("late ", late), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var network testenv.LateAnswers
				var checks atomic.Int32
				delayAnswer := func() { // of each request of the first fetcher, or of each after its delivery
					if n := checks.Load(); n == 1 && late == "extension" || n == 0 && late == "delivery" {
						network.Hold(2 * visibility)
					}
				}
				b := testenv.Start(t)
				q, err := b.Client().Queue("t", "q", client.Visibility(visibility), client.RetryBackoff(0, 0))
				require.NoError(t, err)
				_, err = q.Ensure(t.Context())
				require.NoError(t, err)
				producer, err := b.Client().NewProducer()
				require.NoError(t, err)
				_, err = producer.Send(t.Context(), client.Message{Topic: "t"})
				require.NoError(t, err)
				require.NoError(t, producer.Close(t.Context()))
				sessions := native.NewSessions[int](native.Options{Handles: 10, Subscriptions: 10})
				defer sessions.Close()
				s := sessions.Enter(0, func() native.Dial {
					return func(ctx context.Context) (net.Conn, error) {
						conn, err := network.Dialer(b.Dial)(ctx, "", "")
						return watchedConn{conn, delayAnswer}, err
					}
				})
				defer s.Leave()

				in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 1, Wait: time.Minute}
				if late == "extension" {
					in.Visibility = visibility
				}
				got, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, &in, attempts{func() { checks.Add(1) }})
				require.NoError(t, err)
				require.Equal(t, []uint16{2}, got, "the first lease has ended on the way")
				status, err := q.Status(t.Context(), client.JobAt(0, 0))
				require.NoError(t, err)
				require.Equal(t, protocol.StateLeased, status.State)
				require.EqualValues(t, got[0], status.Attempts)
				require.True(t, status.LeaseUntil.After(time.Now()))
			})
		})
	}
}
