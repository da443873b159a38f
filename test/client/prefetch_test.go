package client_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestPrefetchDefaultsToOnePerWorkerAndSixteenPerLoop(t *testing.T) {
	for _, c := range []struct {
		workers, prefetch int
		want              uint32
	}{{3, 0, 3}, {3, 10, 10}, {3, 1, 3}, {0, 0, 16}, {0, 5, 5}} {
		runSubtest(t, fmt.Sprintf("workers=%d,prefetch=%d", c.workers, c.prefetch), func(t *testing.T) {
			s := listenScript(t)
			_, cl := dial(t, s)
			opts := []client.QueueOption{client.QueuePartition(0)}
			if c.prefetch > 0 {
				opts = append(opts, client.Prefetch(c.prefetch))
			}
			q := queue(t, cl, opts...)
			if c.workers == 0 {
				startConsuming(t, s, q)
				_, m := lend(s, 0)
				require.Equal(t, c.want, m.Credit)
				return
			}
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			wait := during(t, func() error {
				return q.Work(ctx, c.workers, func(context.Context, *client.Delivery) error { return nil })
			})
			conn, m := lend(s, 0)
			require.Equal(t, c.want, m.Credit)
			cancel()
			conn.Drop()
			require.NoError(t, wait())
		})
	}
}

// TestPrefetchGivesACriticalMessageToTheNextFreeWorker: two consumers of one worker each, 64 low
// messages, and a critical one that comes last.
func TestPrefetchGivesACriticalMessageToTheNextFreeWorker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c)
		for range 64 {
			_, err := p.Send(within(t), client.Message{Topic: "t", Value: []byte("low"), Lane: client.Low})
			require.NoError(t, err)
		}
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		handed, goOn := make(chan *client.Delivery, 2), make(chan struct{})
		worker := func() error {
			return queue(t, c).Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
				handed <- d
				<-goOn
				return nil
			})
		}
		first, second := during(t, worker), during(t, worker)
		require.Equal(t, client.Low, (<-handed).Lane)
		require.Equal(t, client.Low, (<-handed).Lane, "the first consumer did not take them all")
		_, err := p.Send(within(t), client.Message{Topic: "t", Value: []byte("critical"), Lane: client.Critical})
		require.NoError(t, err)
		goOn <- struct{}{}
		require.Equal(t, client.Critical, (<-handed).Lane)
		cancel()
		close(goOn)
		require.NoError(t, first())
		require.NoError(t, second())
	})
}
