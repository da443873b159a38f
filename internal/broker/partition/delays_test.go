package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTheNextDueTimeIsExactForManyDelays(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	first := now + int64(time.Hour)
	for _, count := range []int{1, 100, longDelayQueue} {
		var d delayQueue
		d.reset(now)
		for i := range count {
			d.Add(schedule.Ticket{Index: uint64(i + 1), Due: first + int64(i), Size: 1})
		}
		reply, _ := d.list(&protocol.ScheduleList{Flags: protocol.ScheduleCountsOnly}, now, 0)
		require.EqualValues(t, first, reply.Next, "%d delays", count)
	}
}

func TestTheDiagnosisDoesNotReadEveryDelay(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	first := now + int64(72*time.Hour)
	var d delayQueue
	d.reset(now)
	for i := range 1000 {
		d.Add(schedule.Ticket{Index: uint64(i + 1), Due: first + int64(i), Size: 1})
	}
	early := time.Duration(first - d.earliest(now))
	require.Positive(t, early, "only reading all of them gives the exact time")
	require.Less(t, early, 3*time.Hour)
}
