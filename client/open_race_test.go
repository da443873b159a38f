package client_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// delayedAnswers is a connection whose input waits for resume once hold is closed.
type delayedAnswers struct {
	net.Conn
	hold, resume chan struct{}
}

func (d delayedAnswers) Read(b []byte) (int, error) {
	n, err := d.Conn.Read(b)
	select {
	case <-d.hold:
		<-d.resume
	default:
	}
	return n, err
}

// With routing, each leader's connection answers OPEN on its own goroutine.
func TestProducerKeepsOrderWithConcurrentOpenResponses(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		hold, answer := make(chan struct{}), make(chan struct{})
		c, err := client.Open(t.Context(), testenv.Start(t).Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return delayedAnswers{nc, hold, answer}, err
		}))
		require.NoError(t, err)
		defer c.Close()
		_, err = c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
		require.NoError(t, err)
		resume := make(chan struct{})
		p, err := c.NewProducer(client.KeyHash(func(key []byte) uint32 {
			if key[0] == 1 { // holds up the first response while it routes the waiting messages
				<-resume
			}
			return uint32(key[0])
		}))
		require.NoError(t, err)
		send := func(partition int, value string) error {
			return p.Async(client.Message{Topic: "t", Key: []byte{byte(partition)}, Value: []byte(value)}, nil)
		}
		close(hold)
		require.NoError(t, send(1, "other"))
		require.NoError(t, send(0, "first"))
		synctest.Wait()
		go client.SetPartitions(p, "t", 2)
		synctest.Wait()
		client.SetPartitions(p, "t", 2)
		err = send(0, "second")
		close(resume)
		close(answer)
		require.NoError(t, err)
		require.NoError(t, p.Flush(t.Context()))

		var got []string
		for r, err := range c.Read(t.Context(), "t", client.From(protocol.Start), client.MaxRecords(3)) {
			require.NoError(t, err)
			if r.Partition == 0 {
				got = append(got, string(r.Value))
			}
		}
		require.Equal(t, []string{"first", "second"}, got)
	})
}
