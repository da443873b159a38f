package client_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Until the first response to OPEN, a message without a partition waits for the number of partitions.
func TestProducerKeepsOrderOfExplicitPartitionsBeforeTheTopicIsOpen(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		hold, answer := make(chan struct{}), make(chan struct{})
		c := open(t, testenv.Start(t).Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return delayedAnswers{nc, hold, answer}, err
		}))
		p := producer(t, c)
		offsets := map[string]uint64{}
		note := func(name string) func(client.Ack, error) {
			return func(a client.Ack, err error) {
				assert.NoError(t, err)
				offsets[name] = a.Offset
			}
		}
		close(hold)
		var b client.Batch
		require.NoError(t, errors.Join(b.Add(nil, []byte("a")), b.Add(nil, []byte("b"))))
		require.NoError(t, p.Async(client.Message{Topic: "t", Key: []byte("k"), Value: []byte("v")}, note("keyed")))
		require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte("v")}, note("explicit")))
		require.NoError(t, p.AsyncBatch("t", 0, &b, note("batch")))
		require.Zero(t, b.Len())
		require.NoError(t, b.Add(nil, []byte("c")))
		require.NoError(t, p.AsyncBatch("t", 0, &b, note("refilled")))
		close(answer)
		require.NoError(t, p.Flush(t.Context()))
		require.Equal(t, map[string]uint64{"keyed": 0, "explicit": 1, "batch": 2, "refilled": 4}, offsets)
	})
}

func TestProducerReportsEveryRecordOfAWaitingBatchAtClose(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, c := dial(t, listenScript(t)) // the script never answers OPEN
		p, err := c.NewProducer()
		require.NoError(t, err)
		var b client.Batch
		require.NoError(t, errors.Join(b.Add(nil, []byte("a")), b.Add(nil, []byte("b"))))
		require.NoError(t, p.Async(message("first"), nil))
		require.NoError(t, p.AsyncBatch("t", 0, &b, nil))
		var failed *client.DeliveryError
		require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(5)}, func(_ client.Ack, err error) { assert.ErrorAs(t, err, &failed) }))
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		var undelivered *client.UndeliveredError
		require.ErrorAs(t, p.Close(ctx), &undelivered)
		require.Equal(t, 4, undelivered.NotSent)
		require.EqualValues(t, 5, failed.Partition)
		records, bytes := p.Buffered()
		require.Zero(t, records+bytes)
	})
}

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
