package client_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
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
		c := open(t, testenv.Start(t).Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return delayedAnswers{nc, hold, answer}, err
		}))
		_, err := c.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}, false)
		require.NoError(t, err)
		resume := make(chan struct{})
		p := producer(t, c, client.KeyHash(func(key []byte) uint32 {
			if key[0] == 1 { // holds up the first response while it routes the waiting messages
				<-resume
			}
			return uint32(key[0])
		}))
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
