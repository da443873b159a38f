package integration

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A broker ends the leases of a closed connection after a second.
func TestASlowMoveOfOnePartitionEndsNoLeaseOfAnother(t *testing.T) {
	for _, routing := range []bool{true, false} {
		testenv.Run(t, func(t *testing.T) {
			c := start(t)
			var late atomic.Bool
			resume := make(chan struct{})
			cl := c.Nodes[0].Client(client.Routing(routing), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				if late.Load() {
					<-resume
				}
				return c.Dial(ctx, network, addr)
			}))
			p, err := c.Nodes[0].Client().NewProducer()
			require.NoError(t, err)
			send := func() {
				_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(2)})
				require.NoError(t, err)
			}
			send()
			q, err := cl.Queue("t", "q")
			require.NoError(t, err)
			next := uint64(0)
			for d, err := range q.Deliveries(t.Context()) {
				require.NoError(t, err)
				require.Equal(t, next, d.Offset)
				require.Equal(t, 1, d.Attempt)
				if next++; next == 1 {
					late.Store(true)
					c.Transfer("t", 0, c.Nodes[0])
					testenv.Sleep(time.Second)
					send()
					testenv.Sleep(2 * time.Second)
					close(resume)
				}
				require.NoError(t, d.Ack(t.Context()))
				if next == 2 {
					break
				}
			}
		})
	}
}

// delayed is a connection on which every write takes longer than a ping may at first.
type delayed struct{ net.Conn }

func (d delayed) Write(b []byte) (int, error) {
	<-time.After(1200 * time.Millisecond)
	return d.Conn.Write(b)
}

func TestAWorkerKeepsConnectionsThatWereSlowFromTheStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		p, err := c.Nodes[0].Client().NewProducer()
		require.NoError(t, err)
		const messages = 8
		for range messages {
			_, err := p.Send(t.Context(), client.Message{Topic: "t"})
			require.NoError(t, err)
		}
		var lost, streams atomic.Int32
		cl := c.Nodes[0].Client(client.Routing(true), client.RequestTimeout(time.Minute),
			client.WithHooks(client.Hooks{Connected: func(string) { streams.Add(1) }, Disconnected: func(string, error, time.Duration) { lost.Add(1) }}),
			client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				nc, err := c.Dial(ctx, network, addr)
				if err != nil {
					return nil, err
				}
				return delayed{nc}, nil
			}))
		q, err := cl.Queue("t", "q", client.Visibility(5*time.Minute))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		acked := 0
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			require.NoError(t, d.Ack(ctx))
			if acked++; acked == messages {
				require.Zero(t, lost.Load())
				require.EqualValues(t, 2, streams.Load(), "the shared connection and the worker's")
				break
			}
		}
	})
}
