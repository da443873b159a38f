package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
)

func TestAnOlderReportDoesNotReplaceARefusal(t *testing.T) {
	table := NewRefusals(func() int64 { return 1 })
	table.Note(QueueKey{}, activity.OfSettlement, &protocol.Error{Code: protocol.Quota}, "a", "b", "c", "d", "e")
	table.Merge([]RefusalReport{{Refusal: activity.Refusal{Code: protocol.Denied, Ago: time.Second, FirstAgo: time.Minute}}})
	got, letter := table.Last(QueueKey{})
	require.Equal(t, &activity.Refusal{Of: activity.OfSettlement, Code: protocol.Quota, FirstAgo: time.Minute}, got)
	require.Nil(t, letter)
}

func TestTheTableIsBoundedAndForgets(t *testing.T) {
	for queues, forgotten := range map[int]time.Duration{1: lifetime, maxEntries + 1: activity.Window} {
		var now time.Duration
		table := NewRefusals(func() int64 { return int64(now) })
		for i := range queues {
			table.Note(QueueKey{Topic: uint64(i)}, activity.OfSettlement, &protocol.Error{Code: protocol.Quota})
		}
		now = forgotten
		known, recent := table.Sweep()
		require.Len(t, known, min(queues, maxEntries))
		require.Empty(t, recent)
		now++
		known, _ = table.Sweep()
		require.Empty(t, known)
	}
}
