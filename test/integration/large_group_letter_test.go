package integration

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// killedAtAck is a connection of a process that is killed just before it acks a letter whose copy it has stored.
type killedAtAck struct {
	net.Conn
	killed *atomic.Bool
}

func (c killedAtAck) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(jobwire.ReasonRedriven)) {
		c.killed.Store(true)
	}
	if c.killed.Load() {
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	return c.Conn.Write(p)
}

func TestALargeLetterOfAGroupIsCopiedOnceDespiteAKill(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := b.Client()
		_, err := cl.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 8 << 20}}, false)
		require.NoError(t, err)
		p, err := cl.NewProducer()
		require.NoError(t, err)
		for range 2 { // equal records, each of which needs its own copy
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: make([]byte, 5<<20)})
			require.NoError(t, err)
		}
		g, err := cl.JoinGroup("totals", []string{"t"})
		require.NoError(t, err)
		var repaired atomic.Bool
		var counted atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() {
			assert.NoError(t, g.Work(ctx, func(_ context.Context, records []*client.Record) error {
				if !repaired.Load() {
					return client.Dead(errors.New("bug"))
				}
				counted.Add(int64(len(records)))
				return nil
			}))
		})
		testenv.Sleep(time.Minute)
		repaired.Store(true)

		var killed atomic.Bool
		doomed := b.Client(client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := b.Dial(ctx, network, addr)
			return killedAtAck{conn, &killed}, err
		}))
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, err = doomed.Redrive(limited, "t.dlq", client.RedriveOptions{Limit: 1})
		require.Error(t, err)
		testenv.Sleep(10 * time.Minute) // until the letter is ready again
		require.EqualValues(t, 1, counted.Load())

		stats, err := cl.Redrive(ctx, "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 2, stats.Redriven)
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 2, counted.Load())
	})
}
