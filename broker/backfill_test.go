package broker

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// backlogWithPriorities is a topic whose queue "old" has 200 low jobs around a critical one. A new queue needs about
// 40 steps to read them.
type backlogWithPriorities struct {
	b        *Broker
	p        *Partition
	old      *Consumer
	options  Options
	clock    clock
	badReads atomic.Bool
}

const criticalOffset = 100

func newBacklogWithPriorities(t *testing.T, hold string) *backlogWithPriorities {
	k := new(backlogWithPriorities)
	k.options = at(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && k.badReads.Load() {
			return syscall.EIO
		}
		return nil
	}), &k.clock)
	k.options.CheckpointBytes, k.options.UpgradeHold = 1024, hold
	k.b = open(t, k.options)
	k.p = obtain(t, k.b, "t")
	k.old, _ = consume(t, k.p, strict("old"), 1)
	for offset := range 2*criticalOffset + 1 {
		lane := protocol.LaneLow
		if offset == criticalOffset {
			lane = protocol.LaneCritical
		}
		put(t, k.p, inLane(t, lane, strings.Repeat("x", 150)))
	}
	return k
}

func strict(name string) *protocol.SubscriptionSpec {
	return group(name, uint64(protocol.SettingStrictLanes), 1)
}

func (k *backlogWithPriorities) restart(t *testing.T) {
	require.NoError(t, k.b.Close())
	k.b = open(t, k.options)
	k.p = obtain(t, k.b, "t")
}

// requireFirst waits for the backfill, and checks the order in which the new queue delivers.
func (k *backlogWithPriorities) requireFirst(t *testing.T, want ...uint64) {
	t.Helper()
	w, _ := consume(t, k.p, strict("new"), 2)
	time.Sleep(2 * time.Second)
	for _, offset := range want {
		require.Equal(t, []uint64{offset}, offsets(lease(t, w, 1)))
	}
}

func TestOnlyTheNewQueueWaitsForItsBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t, "")
		w, rung := consume(t, k.p, strict("new"), 2)
		time.Sleep(5 * time.Millisecond)
		require.Empty(t, lease(t, w, 1), "it has not reached the critical job")
		require.EqualValues(t, 2*criticalOffset+1, account(t, k.p, "new").Ready)
		require.Equal(t, []uint64{criticalOffset}, offsets(lease(t, k.old, 1)))
		put(t, k.p, inLane(t, protocol.LaneHigh, "meanwhile"))
		require.Empty(t, lease(t, w, 1))
		synctest.Wait()
		rung.n.Store(0)

		time.Sleep(time.Second)
		require.NotZero(t, rung.n.Load())
		require.Greater(t, stat(t, k.b, "queue_backfill_steps"), uint64(30))
		k.requireFirst(t, criticalOffset, 2*criticalOffset+1, 0)
	})
}

func TestBackfillStartsAgainAfterARestart(t *testing.T) {
	for _, hold := range []string{"", "0.5.0"} {
		synctest.Test(t, func(t *testing.T) {
			k := newBacklogWithPriorities(t, hold)
			synctest.Wait()
			consume(t, k.p, strict("new"), 2)
			put(t, k.p, inLane(t, protocol.LaneHigh, "meanwhile"))
			require.NoError(t, k.p.core.SaveCheckpoint(true))
			saved := k.p.internals().Checkpoint == k.p.core.Log().Written().Index
			require.Equal(t, hold == "", saved, "release 0.5.0 would not continue the backfill")
			k.restart(t)
			k.requireFirst(t, criticalOffset, 2*criticalOffset+1, 0)
		})
	}
}

func TestReplayCompletesABackfillBeforeTheLeasesOfItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t, "")
		k.requireFirst(t, criticalOffset)
		require.NoError(t, partition.Inspect(k.p.core).Rebuild())
		put(t, k.p, entry(t, "normal"))
		k.requireFirst(t, 2*criticalOffset+1, 0)
	})
}

func TestBackfillSurvivesReadErrorsAndRequestsWaitForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t, "")
		consume(t, k.p, strict("new"), 2)
		k.badReads.Store(true)
		_, err := partition.Purge(t.Context(), k.p.core, "new", false)
		require.ErrorIs(t, err, protocol.Throttled)
		k.badReads.Store(false)
		page, err := k.p.core.Peek(&protocol.Peek{Name: "new", State: protocol.StateAny, Limit: 1})
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		k.requireFirst(t, criticalOffset, 0)
	})
}
