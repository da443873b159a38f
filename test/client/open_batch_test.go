package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// behindARun returns a producer that has one run in flight and one message in its open batch.
func behindARun(t *testing.T, options ...client.ProducerOption) (*client.Client, *client.Producer) {
	b := testenv.Start(t)
	c := open(t, b.Addr(), distant(bulkRoundTrip))
	_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicMaxMessageBytes(128<<10))
	require.NoError(t, err)
	p := producer(t, c, options...)
	_, err = p.Send(t.Context(), message("opens the partition"))
	require.NoError(t, err)
	require.NoError(t, p.Async(message("in flight"), nil))
	testenv.Sleep(bulkRoundTrip / 10)
	require.NoError(t, p.Async(message("open"), nil))
	return c, p
}

func TestLimitsApplyToAMessageThatJoinsAnOpenBatch(t *testing.T) {
	for name, c := range map[string]struct {
		option  []client.ProducerOption
		message client.Message
		want    error
	}{
		"max_message_bytes": {message: client.Message{Topic: "t", Value: make([]byte, 128<<10+1)}, want: protocol.TooLarge},
		"key":               {message: client.Message{Topic: "t", Key: make([]byte, protocol.MaxKey+1)}, want: protocol.TooLarge},
		"partition":         {message: client.Message{Topic: "t", Partition: client.Partition(protocol.MaxPartitions)}, want: protocol.UnknownPartition},
		"MaxBuffered":       {option: []client.ProducerOption{client.MaxBuffered(2, 1<<20), client.FailWhenFull()}, message: message("v"), want: client.ErrBufferFull},
	} {
		runSubtest(t, name, func(t *testing.T) {
			// With a full window, a message of any size waits in the open batch.
			conn, p := behindARun(t, append(c.option, client.MaxInFlight(1))...)
			require.ErrorIs(t, p.Async(c.message, nil), c.want)
			require.NoError(t, p.Flush(t.Context()))
			records, bytes := p.Buffered()
			require.Zero(t, records)
			require.Zero(t, bytes)
			require.EqualValues(t, 3, recordsIn(t, conn, "t"))
		})
	}
}

func TestAMessageDoesNotTakeTheAttributesOfAnOpenBatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, p := behindARun(t)
		l := newLedger()
		require.NoError(t, p.Async(client.Message{Topic: "t", Delay: patience}, l.of("delayed")))
		require.NoError(t, p.Async(message("plain"), l.of("plain")))
		l.await(t, 2)
		require.True(t, l.acks["delayed"].Scheduled())
		require.EqualValues(t, 3, l.acks["plain"].Offset)
	})
}
