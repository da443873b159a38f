package partition

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestANewQueueLearnsThePrioritiesOfEveryStepOfItsBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openPartition(t)
		publishHigh := func(size int) {
			batch := protocol.Batch{Prelude: protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}}
			require.NoError(t, batch.Add(nil, make([]byte, size), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			_, err = p.Append([]storage.Entry{{Run: run}}, true)
			require.NoError(t, err)
			synctest.Wait()
		}
		const high = 6
		for range high {
			publishKeys(t, p, 0, "normal")
			publishHigh(backfillStepBytes / 2)
		}
		createQueue(t, p, protocol.Setting{ID: protocol.SettingStrictLanes, Value: 1})
		steps := 0
		for idleState(p).queues[1].backfill != nil {
			_, err := p.stepBackfill()
			require.NoError(t, err)
			steps++
		}
		require.GreaterOrEqual(t, steps, high/2)

		c, _, err := p.Consume(t.Context(), 1, &protocol.SubscriptionSpec{Name: "q"}, ConsumerOptions{Consumer: 1, Wake: func() {}})
		require.NoError(t, err)
		for n := range uint64(high) {
			grants, _, err := c.Lease(1, nil)
			require.NoError(t, err)
			require.Equal(t, 2*n+1, grants[0].Base)
		}
	})
}
