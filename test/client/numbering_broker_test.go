package client_test

import (
	"context"
	"io"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// TestSendReturnsTheStoredOffset looks at runs of many batches whose memory is given back as they are answered.
func TestSendReturnsTheStoredOffset(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 1)
		p := producer(t, c, client.BatchRecords(2))
		var wg sync.WaitGroup
		acks := make([]client.Ack, 400)
		for i := range acks {
			wg.Go(func() {
				var err error
				acks[i], err = p.Send(within(t), message(strconv.Itoa(i)))
				assert.NoError(t, err)
			})
		}
		wg.Wait()
		require.NoError(t, p.Close(within(t)))
		wrong := 0
		for rec, err := range c.Read(within(t), "t", client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			i, _ := strconv.Atoi(string(rec.Value))
			if acks[i].Offset != rec.Offset {
				if wrong++; wrong < 5 {
					t.Logf("Send of %d was acknowledged at %v, it lies at %d", i, acks[i], rec.Offset)
				}
			}
		}
		require.Zero(t, wrong, "messages whose Ack names another one's offset")
	})
}

// TestProducerNameDoesNotFenceItself loses the answer to its second PRODUCER_INIT.
func TestProducerNameDoesNotFenceItself(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 1)
		var armed, cut atomic.Bool
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return &cutter{Conn: nc, armed: &armed, cut: &cut}, nil
		}
		c := another(t, b.Addr(), client.Dialer(dial))
		p := producer(t, c, client.ProducerName("n"))
		_, err := p.Send(within(t), message("a"))
		require.NoError(t, err)
		require.NoError(t, admin.DeleteTopic(within(t), "t"))
		topicOf(t, admin, 1)
		armed.Store(true)
		_, err = p.Send(within(t), message("b"))
		require.NoError(t, err, "the topic was made again, and it is the only producer of its name")
		require.True(t, cut.Load())
		_, err = p.Send(within(t), message("c"))
		require.NoError(t, err)
		require.NoError(t, p.Close(within(t)))
	})
}

// cutter loses the answer to one PRODUCER_INIT, and the connection with it.
type cutter struct {
	net.Conn
	armed, cut *atomic.Bool
	dead       atomic.Bool
}

func (c *cutter) Write(b []byte) (int, error) {
	if c.armed.Load() && len(b) >= protocol.HeaderSize && protocol.HeaderOf(b).Opcode() == protocol.OpProducerInit && c.cut.CompareAndSwap(false, true) {
		c.dead.Store(true)
		_, _ = c.Conn.Write(b)
		return len(b), nil // the broker does it
	}
	return c.Conn.Write(b)
}

func (c *cutter) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.dead.Load() {
		return 0, io.EOF // the answer came and is lost
	}
	return n, err
}

// TestProducerNameStopsTheEarlierProducerOnly publishes where only the other one was before, too.
func TestProducerNameStopsTheEarlierProducerOnly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 2)
		at := func(p *client.Producer, n uint32) error {
			_, err := p.Send(within(t), client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("v")})
			return err
		}
		older, newer := producer(t, c, client.ProducerName("n")), producer(t, c, client.ProducerName("n"))
		require.NoError(t, at(older, 0))
		require.NoError(t, at(newer, 0)) // takes over
		require.NoError(t, at(newer, 1))
		require.ErrorIs(t, at(older, 1), protocol.Fenced, "where it was not before")
		require.NoError(t, at(newer, 1), "the newer one goes on")
		require.ErrorIs(t, at(older, 0), protocol.Fenced)
	})
}
