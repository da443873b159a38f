package client_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// Waiting for the answer to the first run would cost a second round trip and a second fsync.
func TestFlushSendsWhileARunIsInFlight(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := listenScript(t)
		opened := make(chan *client.Client)
		go func() { opened <- open(t, s.Addr()) }()
		conn := s.Greet()
		p := producer(t, <-opened, client.Unnumbered())
		require.NoError(t, p.Async(message("a"), nil))
		conn.Open(1)
		first := conn.Run()
		synctest.Wait()
		require.NoError(t, p.Async(message("b"), nil))
		require.NoError(t, p.Async(message("c"), nil))
		flushed := make(chan error)
		go func() { flushed <- p.Flush(t.Context()) }()
		second := conn.Run()
		require.Equal(t, []string{"b", "c"}, second.Values())
		conn.Ack(first, 0)
		conn.Ack(second, 1)
		require.NoError(t, <-flushed)
	})
}

func TestFlushWritesAllTopicsAndPartitionsAtOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 20
		var writes atomic.Int64
		c := open(t, testenv.Start(t).Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return countingConn{nc, &writes}, err
		}))
		topics := []string{"a", "b"}
		for _, topic := range topics {
			_, err := c.CreateTopic(t.Context(), topic, protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}}, false)
			require.NoError(t, err)
		}
		p := producer(t, c, client.Linger(time.Second))
		for offset := range uint64(2) { // the first round opens the partitions
			synctest.Wait()
			writes.Store(0)
			acked := 0
			for _, topic := range topics {
				for n := range uint32(partitions) {
					require.NoError(t, p.Async(client.Message{Topic: topic, Partition: client.Partition(n), Value: make([]byte, 1900)}, func(a client.Ack, err error) {
						if err == nil && a.Topic == topic && a.Partition == n && a.Offset == offset {
							acked++
						}
					}))
				}
			}
			require.NoError(t, p.Flush(t.Context()))
			require.Equal(t, len(topics)*partitions, acked)
		}
		require.EqualValues(t, 1, writes.Load())
	})
}

// scriptedPartitions returns a lingering producer that has published one message to each of n partitions.
func scriptedPartitions(t *testing.T, s *clienttest.Script, n uint32) (*client.Producer, *clienttest.Conn) {
	opened := make(chan *client.Client)
	go func() { opened <- open(t, s.Addr()) }()
	conn := s.Greet()
	p := producer(t, <-opened, client.Unnumbered(), client.Linger(time.Millisecond))
	for i := range n {
		require.NoError(t, p.Async(messageTo(i, "opens"), nil))
		conn.Open(n)
		conn.Ack(conn.Run(), 0)
	}
	require.NoError(t, p.Flush(t.Context()))
	return p, conn
}

func messageTo(partition uint32, value string) client.Message {
	return client.Message{Topic: "t", Partition: client.Partition(partition), Value: []byte(value)}
}

func TestPartitionsOfOneRequestHaveTheirOwnOutcomes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p, conn := scriptedPartitions(t, listenScript(t), 4)
		outcomes := make(chan string, 4)
		for i, value := range []string{"slow", "denied", "retried", "stored"} {
			require.NoError(t, p.Async(messageTo(uint32(i), value), func(a client.Ack, err error) {
				if err != nil {
					outcomes <- value + " failed"
				} else {
					outcomes <- value + " " + a.String()
				}
			}))
		}
		flushed := make(chan error, 1)
		go func() { flushed <- p.Flush(t.Context()) }()
		slow, denied, retried, stored := conn.Run(), conn.Run(), conn.Run(), conn.Run()
		conn.Ack(stored, 7)
		require.Equal(t, "stored t/3@7", <-outcomes)
		conn.RefuseRun(denied, &protocol.Error{Code: protocol.Denied})
		require.Equal(t, "denied failed", <-outcomes)
		conn.RefuseRun(retried, &protocol.Error{Code: protocol.Throttled})
		conn.Ack(conn.Run(), 8)
		require.Equal(t, "retried t/2@8", <-outcomes)
		synctest.Wait()
		require.Empty(t, flushed)
		conn.Ack(slow, 9)
		require.NoError(t, <-flushed)
		require.Equal(t, "slow t/0@9", <-outcomes)
	})
}

func TestFlushDoesNotWaitForCallbacksOfLaterMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p, conn := scriptedPartitions(t, listenScript(t), 1)
		first, last := make(chan struct{}), make(chan struct{})
		defer close(last)
		publish := func(done func(client.Ack, error)) {
			require.NoError(t, p.Async(message("v"), done))
			conn.Ack(conn.Run(), 1)
			synctest.Wait()
		}
		publish(func(client.Ack, error) { <-first }) // the next two queue up behind it
		publish(func(client.Ack, error) {})
		flushed := make(chan error, 1)
		go func() { flushed <- p.Flush(t.Context()) }()
		synctest.Wait()
		publish(func(client.Ack, error) { <-last })
		close(first)
		synctest.Wait()
		require.Len(t, flushed, 1)
	})
}
