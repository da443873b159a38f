package partition

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
)

func TestAQueueDropsRemovedMessagesInSteps(t *testing.T) {
	p := openPartition(t)
	p.rt.CheckpointBytes = 2 * env.MinCheckpointBytes / trimStep // a step has two offsets
	st := idleState(p)
	st.applySubscription(&protocol.SubscriptionRecord{Action: protocol.SubscriptionCreated, Generation: 1}, storage.End{Index: 1})
	for range 5 {
		_, err := p.Append([]storage.Entry{batchOf(t, protocol.Prelude{})}, true)
		require.NoError(t, err)
	}
	var floors []uint64
	clock := p.rt.Clock
	p.rt.Clock = env.NewWallClock(func() int64 { // it is read whenever the state's lock is taken
		floors = append(floors, st.queues[1].machine.Floor())
		return p.rt.Now()
	}, nil)
	_, err := p.retention.Trim(protocol.End, binding.Unlimited, retention.Erase)
	p.rt.Clock = clock
	require.NoError(t, err)
	require.Equal(t, []uint64{0, 2, 4, 5}, slices.Compact(floors))
	require.EqualValues(t, 5, p.rt.Counts.ExpiredTrim.Load())
}
