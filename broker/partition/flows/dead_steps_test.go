package flows_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/flows"
	"github.com/millrace-mq/millrace/protocol"
)

func TestDeadStepsCostAPublishNoAllocation(t *testing.T) {
	batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 1}}
	for range 100 {
		require.NoError(t, batch.Add(nil, make([]byte, 100), nil))
	}
	compressed, shrunk := protocol.AppendLZ4(nil, batch.Seal(), nil)
	require.True(t, shrunk)
	var c flows.CopyFinder
	require.Zero(t, testing.AllocsPerRun(10, func() { c.Find(compressed, nil) }))
}
