//go:build !skiplong

package compaction

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
)

func TestPruningRemovesOnlyTheOldestRecordsOfAQueue(t *testing.T) {
	const records, generation = 1000, 1
	lease := func(index uint64) protocol.Frame {
		record := protocol.LeaseRecord{Generation: generation, Holder: "worker"}
		f := protocol.Frame(protocol.AppendControl(nil, protocol.ControlLease, nil, record.AppendTo(nil)))
		stamp := protocol.Stamp{Index: index}
		stamp.Apply(f)
		return f
	}
	total := records * int64(len(lease(1)))
	plan := newPruningPlan(nil, &retention.Needs{Spent: &retention.Spent{Upto: records, Live: map[uint32]bool{generation: true}}}, total)
	for index := uint64(1); index <= records; index++ {
		plan.count(lease(index))
	}

	last := plan.choose(total / 2)
	require.GreaterOrEqual(t, last, uint64(records/2))
	require.Less(t, last, uint64(records*55/100), "rounding removes little more than was asked for")
	for index := uint64(1); index <= records; index++ {
		require.Equal(t, index <= last, plan.removes(lease(index), 0), "record %d", index)
	}
}
