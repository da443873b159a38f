package client_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

type traceKey struct{}

func TestInterceptorsCarryAContextValueThroughAQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		errEmpty := errors.New("empty")
		var order []string
		named := func(name string) client.HandlerInterceptor {
			return func(next client.Handler) client.Handler {
				return func(ctx context.Context, d *client.Delivery) error {
					order = append(order, name)
					id, _ := d.Headers.Get("trace")
					return next(context.WithValue(ctx, traceKey{}, string(id)+"+"), d)
				}
			}
		}
		c := testenv.Start(t).Client(client.InterceptHandlers(named("outer"), named("inner")), client.InterceptSends(
			func(ctx context.Context, m client.Message) (client.Message, error) {
				if id, ok := ctx.Value(traceKey{}).(string); ok {
					m.SetHeader("trace", []byte(id))
				}
				return m, nil
			},
			func(_ context.Context, m client.Message) (client.Message, error) {
				if len(m.Value) == 0 {
					return m, errEmpty
				}
				return m, nil
			}))
		p := producer(t, c)
		require.ErrorIs(t, p.Async(client.Message{Topic: "t"}, nil), errEmpty)

		own := append(make([]client.Header, 0, 2), client.Header{Name: "own", Value: []byte("1")})
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), traceKey{}, "id"))
		defer cancel()
		_, err := p.Send(ctx, client.Message{Topic: "t", Key: []byte("k"), Value: []byte("v"), Lane: client.High, Headers: own})
		require.NoError(t, err)
		require.Zero(t, own[:2][1], "the caller's slice is unchanged")

		require.NoError(t, queue(t, c).Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			defer cancel()
			return d.AckAndSend(ctx, p, d.Forward("next"))
		}))
		require.Equal(t, []string{"outer", "inner"}, order)
		var forwarded []client.Message
		for r, err := range c.Read(t.Context(), "next", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			forwarded = append(forwarded, r.Clone().Forward("next"))
		}
		require.Equal(t, []client.Message{{Topic: "next", Key: []byte("k"), Value: []byte("v"), Lane: client.High,
			Headers: []client.Header{own[0], {Name: "trace", Value: []byte("id+")}}}}, forwarded)
		require.EqualValues(t, 1, recordsIn(t, c, "t"))
	})
}
