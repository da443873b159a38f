package lease_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/lease"
	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// attempts is a response with the attempts of its messages. It calls checked before the leases are extended.
type attempts struct{ checked func() }

func (attempts) Encode(m lease.Message) uint16 { return m.Attempt }
func (attempts) Full() bool                    { return false }
func (a attempts) Check() error                { a.checked(); return nil }

func TestAReceiveReturnsNoMessageWhoseLeaseHasEnded(t *testing.T) {
	const visibility = time.Second
	for _, late := range []string{"delivery", "extension"} {
		t.Run(fmt.Sprint("late ", late), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var network testenv.LateAnswers
				hold := make(chan time.Duration, 1)
				holdOnce := func() {
					if len(hold) > 0 {
						network.Hold(<-hold)
					}
				}
				b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
					o.FS = vfs.Fault(o.FS, func(op vfs.Op) error {
						if late == "delivery" && op.Kind == vfs.OpWrite { // of the lease
							holdOnce()
						}
						return nil
					})
				}})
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
					return func(ctx context.Context) (net.Conn, error) { return network.Dialer(b.Dial)(ctx, "", "") }
				})
				defer s.Leave()

				testenv.Sleep(time.Second)
				hold <- 2 * visibility
				in := lease.Request{Queue: lease.Queue{Topic: "t", Name: "q"}, Max: 1, Wait: 10 * time.Second}
				if late == "extension" {
					in.Visibility = visibility
				}
				got, _, err := lease.Receive(t.Context(), &lease.Receiver{Log: slog.New(slog.DiscardHandler)}, s, &in, attempts{holdOnce})
				require.NoError(t, err)
				require.Len(t, got, 1)
				status, err := q.Status(t.Context(), client.JobAt(0, 0))
				require.NoError(t, err)
				require.Equal(t, protocol.StateLeased, status.State)
				require.EqualValues(t, got[0], status.Attempts)
				require.True(t, status.LeaseUntil.After(time.Now()))
			})
		})
	}
}
