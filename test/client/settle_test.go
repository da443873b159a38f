package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// A connection that has more than 1 MiB of control frames to write is given up: what gathered while there was none is not
// said at once.
func TestSettlesOfManyPartitionsDoNotFloodTheConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions, each = 32, 100
		s := listenScript(t)
		_, c := dial(t, s)
		r := startConsuming(t, s, queue(t, c, client.Prefetch(partitions*(each+1))))
		greet := func() (conn *clienttest.Conn) {
			conn = s.Greet()
			for range partitions + 1 {
				conn.Open(partitions)
			}
			for range partitions {
				conn.Consume(protocol.QueueSubscribeReply{Generation: 1, VisibilityMillis: visible, Resumed: each})
			}
			return conn
		}
		conn := greet()
		for range partitions {
			sub, _ := conn.Credit()
			conn.Lease(sub, []protocol.Grant{grant(7, 0, each, 1)}, clienttest.Stored(0, make([]string, each)...))
		}
		for i := range partitions * each {
			require.NoError(t, r.delivery(t).NackAsync(fmt.Sprintf("%04d%s", i, strings.Repeat("x", protocol.MaxReason-4)), nil))
		}
		conn.Drop()
		conn = greet()
		for bytes := 0; ; { // up to the credit for one message more, which is given behind them
			f := conn.Next()
			if protocol.HeaderOf(f).Magic() == protocol.MagicCredit {
				require.Greater(t, bytes, 256<<10)
				return
			}
			bytes += len(f)
			require.Less(t, bytes, 1<<20)
		}
	})
}

// endsNow is a context that ends behind the first question whether it did.
type endsNow struct {
	context.Context
	asked *bool
}

func (c endsNow) Err() error {
	if !*c.asked {
		*c.asked = true
		return nil
	}
	return c.Context.Err()
}

func TestSettleReportsTheCauseOfAnEndedContext(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		conn, m, r := consume(t, s)
		conn.Lease(m.Subscription, []protocol.Grant{grant(7, 3, 1, 1)}, clienttest.Stored(3, "v"))
		ctx, cancel := context.WithCancelCause(context.Background())
		why := errors.New("why")
		cancel(why)
		err := r.delivery(t).Ack(endsNow{ctx, new(bool)})
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, why)
	})
}

// TestQueueConsumerGetsNewLeasesImmediatelyAfterLosingItsOwn: what it holds is worth nothing any more, and takes no place.
func TestQueueConsumerGetsNewLeasesImmediatelyAfterLosingItsOwn(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var away atomic.Bool
		c := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if away.Load() {
				return nil, syscall.ECONNREFUSED
			}
			return b.Dial(ctx, network, addr)
		}))
		_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
		require.NoError(t, err)
		p := producer(t, c)
		for i := range uint32(4) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(i % 2), Value: []byte("v")})
			require.NoError(t, err)
		}
		var asked time.Time
		for d, err := range queue(t, c, client.Prefetch(4), client.Visibility(time.Minute), client.AutoExtend(0)).Deliveries(t.Context()) {
			require.NoError(t, err)
			if asked.IsZero() {
				synctest.Wait() // the others are here
				away.Store(true)
				b.DropConnections()
				testenv.Sleep(2 * time.Minute)
				away.Store(false)
				testenv.Sleep(3 * time.Second) // it is connected again
				asked = time.Now()
				continue
			}
			require.Less(t, time.Since(asked), time.Second)
			require.NoError(t, d.Ack(t.Context()))
			break
		}
	})
}
