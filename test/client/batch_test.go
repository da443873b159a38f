package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// requireDrained requires that p holds nothing. The buffer is freed after the sender has its result.
func requireDrained(t *testing.T, p *client.Producer) {
	t.Helper()
	synctest.Wait()
	n, bytes := p.Buffered()
	require.Zero(t, n+bytes)
}

// requireBuffered requires that p holds want messages once all senders are blocked.
func requireBuffered(t *testing.T, p *client.Producer, want int) {
	t.Helper()
	synctest.Wait()
	n, _ := p.Buffered()
	require.Equal(t, want, n)
}

func TestSendBatchWaitsForAllOfItsRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c)
		var b client.Batch
		for round := range 3 {
			for range 5 {
				require.NoError(t, b.Add(nil, []byte("v")))
			}
			ack, err := p.SendBatch(within(t), "t", 0, &b)
			require.NoError(t, err)
			require.Equal(t, uint64(5*round), ack.Offset)
			require.Zero(t, b.Len(), "its memory was exchanged")
		}
		require.Equal(t, uint64(15), recordsIn(t, c, "t"))
		requireDrained(t, p)
	})
}

func TestSendBatchReportsRefusalOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c)
		var b client.Batch
		_, err := p.SendBatch(within(t), "t", 0, &b)
		require.ErrorIs(t, err, protocol.BadRequest, "empty")
		require.NoError(t, b.Add(nil, []byte("v")))
		require.NoError(t, b.Add(nil, []byte("w")))
		_, err = p.SendBatch(within(t), "t", 7, &b)
		require.ErrorIs(t, err, protocol.UnknownPartition)
		require.NoError(t, p.Flush(within(t)), "the caller was told: nobody is left to be")
		requireDrained(t, p)
	})
}

func TestSendBatchIsWithdrawnWholeWhenCancelled(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		p := producer(t, c, client.Linger(time.Minute)) // sends nothing by itself
		ctx, cancel := context.WithCancel(within(t))
		var b client.Batch
		for range 3 {
			require.NoError(t, b.Add(nil, []byte("v")))
		}
		sent := ask(func() (client.Ack, error) { return p.SendBatch(ctx, "t", 0, &b) })
		requireBuffered(t, p, 3)
		cancel()
		_, err := sent()
		var d *client.DeliveryError
		require.ErrorAs(t, err, &d)
		require.False(t, d.Sent)
		require.NoError(t, p.Flush(within(t)))
		require.Zero(t, recordsIn(t, c, "t"))
		requireDrained(t, p)
	})
}
