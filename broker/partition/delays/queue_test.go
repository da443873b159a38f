//go:build !skiplong

package delays

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/protocol"
)

func TestTheNextDueTimeIsExactForManyDelays(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	first := now + int64(time.Hour)
	for _, count := range []int{1, 100, longDelayQueue} {
		var d Queue
		d.Reset(now)
		for i := range count {
			d.Add(delaystate.Ticket{Index: uint64(i + 1), Due: first + int64(i), Size: 1})
		}
		reply, _ := d.list(&protocol.ScheduleList{Flags: protocol.ScheduleCountsOnly}, now, 0)
		require.EqualValues(t, first, reply.Next, "%d delays", count)
	}
}

func TestTheDiagnosisDoesNotReadEveryDelay(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	first := now + int64(72*time.Hour)
	var d Queue
	d.Reset(now)
	for i := range 1000 {
		d.Add(delaystate.Ticket{Index: uint64(i + 1), Due: first + int64(i), Size: 1})
	}
	early := time.Duration(first - d.Earliest(now))
	require.Positive(t, early, "only reading all of them gives the exact time")
	require.Less(t, early, 3*time.Hour)
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestDelaysThatFireOrAreCancelledFreeTheLimit(t *testing.T) {
	memory := budget.New(budget.Unlimited).Open(1, "t")
	var d Queue
	d.Reset(0)
	d.Add(delaystate.Ticket{Index: 1, Due: 1, Size: 1})
	d.Add(delaystate.Ticket{Index: 2, Due: int64(time.Hour), Size: 1})
	room := func(batches uint32) error { return d.CheckOutput(batches, memory, true) }

	require.ErrorIs(t, room(maxScheduled-1), protocol.Quota)
	require.True(t, d.ApplyCancel(&protocol.CancelRecord{Index: 2}))
	require.NoError(t, room(maxScheduled-1))

	require.ErrorIs(t, room(maxScheduled), protocol.Quota)
	require.Len(t, d.Take(int64(time.Second), 10, nil), 1)
	require.True(t, d.Fired(1))
	require.NoError(t, room(maxScheduled))
}
