package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage"
)

func TestPagesOfRecordTimesBeginAndEndWithinAFrame(t *testing.T) {
	const from, to = 2, kafkawire.MaxRecordTimes + 5
	p := openPartition(t)
	var batch protocol.Batch
	for range to + 2 {
		require.NoError(t, batch.Add(nil, nil, nil))
	}
	run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
	require.NoError(t, err)
	_, err = p.Append([]storage.Entry{{Run: run}}, true)
	require.NoError(t, err)
	require.NoError(t, p.log.Sync(t.Context()))

	next := uint64(from)
	for _, size := range []int{kafkawire.MaxRecordTimes, to - from - kafkawire.MaxRecordTimes} {
		page, err := p.reader.RecordTimes(&kafkawire.RecordTimesRequest{From: next, To: to})
		require.NoError(t, err)
		require.Equal(t, size, len(page.Items))
		require.Equal(t, next, page.Items[0].Offset)
		next += uint64(size)
		require.Equal(t, next, page.Next)
	}
}
