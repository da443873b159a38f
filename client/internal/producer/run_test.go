package producer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestOnlyTheFrameThatIsSentGetsAChecksum(t *testing.T) {
	batchOf := func(size int) *batch {
		b := new(batch)
		require.NoError(t, b.put(&Message{Value: make([]byte, size)}, nil, entry{}, size))
		return b
	}
	send := func(b *batch, codecs uint32) protocol.Frame {
		r := produceRun{batches: []*batch{b}, codecs: codecs}
		r.seal()
		require.Equal(t, r.Frames[0].Sum(), r.Frames[0].Check())
		return r.Frames[0]
	}

	b := batchOf(1000)
	require.True(t, send(b, protocol.OpenedLZ4).LZ4())
	require.Zero(t, b.sealed.Check())
	require.False(t, send(b, 0).LZ4(), "a retry after the topic has turned compression off")
	require.False(t, send(batchOf(10), protocol.OpenedLZ4).LZ4(), "a batch that does not shrink")
}

func TestABatchIsSentWithProducerFieldsOnlyIfItHasANumber(t *testing.T) {
	for _, numbered := range []bool{false, true} {
		for _, codecs := range []uint32{0, protocol.OpenedLZ4} {
			b := &batch{numbered: numbered}
			b.frame.Prelude.Flags = protocol.FlagProducer // room for a number, as in every new batch
			require.NoError(t, b.put(&Message{Value: make([]byte, 1000)}, nil, entry{}, 1000))
			r := produceRun{batches: []*batch{b}, codecs: codecs}
			r.seal()
			require.Equal(t, numbered, r.Frames[0].Prelude().Flags&protocol.FlagProducer != 0, "codecs %d", codecs)
		}
	}
}
