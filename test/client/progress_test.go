package client_test

import (
	"context"
	"math"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// slowConn sends 2 Mbit/s, and discards what is written once dead is set.
type slowConn struct {
	net.Conn
	dead *atomic.Bool
}

func (c slowConn) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		part := b[n:min(n+8192, len(b))]
		if len(part) > 1000 { // small writes may hold a lock, under which virtual time stands still
			time.Sleep(time.Duration(len(part)) * time.Second / 250_000)
		}
		if !c.dead.Load() {
			_, err = c.Conn.Write(part)
		}
		n += len(part)
	}
	return n, err
}

// overSlowLink creates topic t, and returns a client with a normal connection and a producer with a slowConn.
func overSlowLink(t *testing.T, partitions int, dead *atomic.Bool) (*client.Client, *client.Producer) {
	b := testenv.Start(t)
	admin := open(t, b.Addr())
	topicOf(t, admin, uint64(partitions))
	c := open(t, b.Addr(), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := memnet.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return slowConn{conn, dead}, nil
	}))
	return admin, producer(t, c)
}

func TestSlowLinkSlowsTheCallerAndLosesNothing(t *testing.T) {
	for name, partitions := range map[string]int{"one partition": 1, "partitions that wait for each other": 200} {
		runSubtest(t, name, func(t *testing.T) {
			const messages = 12_000
			admin, p := overSlowLink(t, partitions, new(atomic.Bool))
			for i := range messages {
				m := client.Message{Topic: "t", Partition: client.Partition(uint32(i % partitions)), Value: kilobyteValue}
				require.NoError(t, p.Async(m, nil))
			}
			require.NoError(t, p.Flush(within(t)))
			require.EqualValues(t, messages, recordsIn(t, admin, "t"))
		})
	}
}

func TestProducerGivesUpWhenProgressEnds(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var dead atomic.Bool
		_, p := overSlowLink(t, 1, &dead)
		for range 4000 {
			require.NoError(t, p.Async(client.Message{Topic: "t", Value: kilobyteValue}, nil))
		}
		time.Sleep(5 * time.Second)
		dead.Store(true)
		var undelivered *client.UndeliveredError
		require.ErrorAs(t, p.Flush(within(t)), &undelivered)
	})
}

func TestProgressInAnotherTopicDoesNotProlongARefusedMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		_, err := c.EnsureTopic(t.Context(), "t", client.TopicMaxBacklog(1))
		require.NoError(t, err)
		p := producer(t, c)
		_, err = p.Send(t.Context(), message("fills the topic"))
		require.NoError(t, err)
		outcome := make(chan error, 1)
		require.NoError(t, p.Async(message("refused"), func(_ client.Ack, err error) { outcome <- err }))
		for range 60 {
			_, err := p.Send(t.Context(), client.Message{Topic: "other"})
			require.NoError(t, err)
			testenv.Sleep(time.Second)
		}
		require.Len(t, outcome, 1)
		require.True(t, client.IsBacklogFull(<-outcome))
	})
}

func TestLargestPartitionNumberIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := producer(t, open(t, testenv.Start(t).Addr()))
		m := client.Message{Topic: "t", Partition: client.Partition(math.MaxUint32)}
		_, err := p.Send(t.Context(), m)
		require.ErrorIs(t, err, protocol.UnknownPartition)
		require.ErrorContains(t, err, "t/4294967295")
		require.ErrorIs(t, p.Async(m, nil), protocol.UnknownPartition)
		err = p.SendAtomic(t.Context(), m)
		require.ErrorIs(t, err, protocol.UnknownPartition)
	})
}
