package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// numbered sends a fixed numbered batch. again means that the broker must recognize it as a duplicate.
func numbered(t *testing.T, b *brokertest.Broker, again bool) {
	t.Helper()
	topic, err := b.Broker.Obtain("numbered")
	require.NoError(t, err)
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7}}
	require.NoError(t, batch.Add(nil, []byte("once"), nil))
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	p := topic.Partitions()[0]
	got := p.AppendOnce([]storage.Entry{{Run: run}}, true, nil)
	require.Len(t, got, 1)
	require.NoError(t, got[0].Err)
	if !again {
		require.Nil(t, got[0].Parts)
		return
	}
	require.Len(t, got[0].Parts, 1)
	require.True(t, got[0].Parts[0].Duplicate, "the producer's batches are remembered")
}
