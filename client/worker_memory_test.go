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
	"github.com/millrace-mq/millrace/internal/testenv"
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

// The queue has ready jobs, but no memory to set them aside while their key is busy.
func TestWorkerWaitsQuietlyForAKeyWhenMemoryIsShort(t *testing.T) {
	const jobsPerKey, mostWrites = 5, 500
	layouts := map[string]struct {
		partitions int
		options    []client.QueueOption
	}{
		"with a rate":        {1, []client.QueueOption{client.Ordered(), client.Rate(100, time.Second)}},
		"several partitions": {3, []client.QueueOption{client.Ordered()}},
	}
	for name, layout := range layouts {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.BacklogBytes = 1 }})
				_, err := b.Client().EnsureTopic(t.Context(), "t", client.TopicPartitions(layout.partitions))
				require.NoError(t, err)
				jobs := jobsPerKey * layout.partitions
				for i := range jobs {
					sendWithKey(t, b.Client(), client.Message{Partition: client.Partition(uint32(i % layout.partitions))})
				}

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
				q, err := worker.Queue("t", "q", layout.options...)
				require.NoError(t, err)
				_ = q.Work(ctx, 8, func(context.Context, *client.Delivery) error { // it ends with ctx
					time.Sleep(time.Second)
					if done.Add(1) == int64(jobs) {
						stop()
					}
					return nil
				})
				require.Less(t, writes.Load(), int64(mostWrites))
				require.EqualValues(t, jobs, done.Load())
			})
		})
	}
}
