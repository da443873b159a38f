package traces

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
)

// traceSection is the first format of the section. It lacks the records up to index 9, and a queue was removed at 20.
// The first block of offsets has records at 30 to 40, and that of tickets at 50.
const traceSection = "0000000000000009" + "0000000000000014" + "00000008" + "0000000100011e0a" + "00000008" + "0000000100013200"

func TestStoredTraceIndexIsRead(t *testing.T) {
	b, err := hex.DecodeString(traceSection)
	require.NoError(t, err)
	var x Index
	require.NoError(t, x.Restore(b))
	require.EqualValues(t, 20, x.lastRemoval)
	require.Equal(t, []logindex.Range{{First: 1, Last: 9}, {First: 30, Last: 40}}, x.ranges(&x.offsets, 7))
	require.Equal(t, []logindex.Range{{First: 1, Last: 9}, {First: 50, Last: 50}}, x.ranges(&x.tickets, 7))
	for n := range b {
		require.Error(t, x.Restore(b[:n]))
	}
}
