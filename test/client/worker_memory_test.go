package client_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// watchedWriter is a connection that reports each write.
type watchedWriter struct {
	net.Conn
	onWrite func()
}

func (c watchedWriter) Write(b []byte) (int, error) {
	c.onWrite()
	return c.Conn.Write(b)
}

// The queue has ready jobs, but no memory to set them aside while their key is busy. With a rate, the worker alternates
// between requests that may lease a job and ones that only wait.
func TestWorkerWaitsQuietlyForAKeyWhenMemoryIsShort(t *testing.T) {
	const jobs, mostWrites = 5, 500
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.BacklogBytes = 1 }})
		sendWithKey(t, b.Client(), make([]client.Message, jobs)...)

		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var writes, done atomic.Int64
		countWrite := func() {
			if writes.Add(1) > mostWrites { // a loop would keep virtual time from passing
				stop()
			}
		}
		worker := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := b.Dial(ctx, network, addr)
			return watchedWriter{conn, countWrite}, err
		}))
		q, err := worker.Queue("t", "q", client.Ordered(), client.Rate(100, time.Second))
		require.NoError(t, err)
		handle := func(context.Context, *client.Delivery) error {
			time.Sleep(time.Second)
			if done.Add(1) == jobs {
				stop()
			}
			return nil
		}
		_ = q.Work(ctx, 8, handle) // it ends with ctx
		require.Less(t, writes.Load(), int64(mostWrites))
		require.EqualValues(t, jobs, done.Load())
	})
}
