package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

func TestTheBacklogIsThatOfTheSlowestGroupOrQueue(t *testing.T) {
	withRunning(t, func(r *running) {
		r.publish("a", "b", "c")
		require.ErrorContains(r, r.store(batchOf(r.T, protocol.Prelude{})), "start a consumer")
		require.NoError(r, r.p.groups.Commit(r.Context(), "fast", 3))
		require.NoError(r, r.p.groups.Commit(r.Context(), "slow", 1))
		r.publish("d")
		require.ErrorContains(r, r.store(batchOf(r.T, protocol.Prelude{})), "group slow has 3")

		require.NoError(r, r.p.groups.Commit(r.Context(), "slow", 4))
		require.NoError(r, r.p.BacklogLimiter().CheckOutput(backlog.OutputSource{}, 0))
		r.addQueue(1, protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{}.WithPaused(true)})
		require.ErrorContains(r, r.store(batchOf(r.T, protocol.Prelude{})), "queue q has 4 unsettled messages and is paused")
		require.Equal(r, 4, r.end())
	}, protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 3})
}

func TestRunsThatArriveTogetherStopAtTheBacklogLimit(t *testing.T) {
	withRunning(t, func(r *running) {
		var entries []storage.Entry
		for range 5 {
			entries = append(entries, batchOf(r.T, protocol.Prelude{}))
		}
		receipts := r.p.AppendOnce(entries, true, nil)
		require.Len(r, receipts, 5)
		require.NoError(r, receipts[2].Err)
		require.ErrorIs(r, receipts[3].Err, protocol.Throttled)
		require.ErrorIs(r, receipts[4].Err, protocol.Throttled)
		require.Equal(r, 3, r.end())
	}, protocol.Setting{ID: protocol.SettingMaxBacklog, Value: 3})
}
