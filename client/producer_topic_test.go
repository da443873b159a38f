package client_test

import (
	"context"
	"net"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/internal/testenv/memnet"
	"github.com/millrace-mq/millrace/protocol"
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
		c := open(t, testenv.Start(t).Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return delayedAnswers{nc, hold, answer}, err
		}))
		_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
		require.NoError(t, err)
		var keys [2][]byte
		for i := 0; keys[0] == nil || keys[1] == nil; i++ {
			key := []byte(strconv.Itoa(i))
			keys[protocol.PartitionOf(key, 2)] = key
		}
		p := producer(t, c)
		send := func(partition int, value string) error {
			return p.Async(client.Message{Topic: "t", Key: keys[partition], Value: []byte(value)}, nil)
		}
		close(hold)
		require.NoError(t, send(1, "other"))
		require.NoError(t, send(0, "first"))
		synctest.Wait()
		resume := client.ResolveTwice(p, "t", 2)
		err = send(0, "second")
		resume()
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
