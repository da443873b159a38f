package broker

import (
	"context"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// backlogWithPriorities is a topic whose queue "old" has 200 low jobs around a critical one. A new queue needs about
// 40 steps to read them.
type backlogWithPriorities struct {
	b        *Broker
	p        *Partition
	old      *partition.Consumer
	options  Options
	clock    clock
	badReads atomic.Bool
}

const criticalOffset = 100

func newBacklogWithPriorities(t *testing.T) *backlogWithPriorities {
	k := new(backlogWithPriorities)
	k.options = at(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && k.badReads.Load() {
			return syscall.EIO
		}
		return nil
	}), &k.clock)
	k.options.CheckpointBytes = 1024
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

// begin creates the queue "new", and returns a consumer that has not waited for its backfill.
func (k *backlogWithPriorities) begin(t *testing.T) (*partition.Consumer, *bells) {
	s, _, err := k.p.topic.subscribe(t.Context(), strict("new"), true)
	require.NoError(t, err)
	rung := new(bells)
	c, _, err := k.p.Inspect().ConsumeAtOnce(s.generation, strict("new"), partition.ConsumerOptions{Consumer: 2, Wake: func() { rung.n.Add(1) }})
	require.NoError(t, err)
	return c, rung
}

// diagnosis explains the queue "new".
func (k *backlogWithPriorities) diagnosis() activity.Queue {
	r := k.p.ReadQueue(k.p.topic.subs.byName["new"].generation, partition.ForState, func() bool { return true })
	var sum activity.Reading
	sum.Add(&r)
	return activity.Explain(&sum, activity.Coverage{Partitions: 1}, activity.Subject{Topic: "t"})
}

// problems returns the health report's lines about maintenance.
func (k *backlogWithPriorities) problems() (lines string) {
	report := k.b.Health()
	for _, p := range report.Problems(nil) {
		if p.Check == "maintenance" {
			lines += p.Text + "\n"
		}
	}
	return lines
}

// pass lets time pass on the broker's clock too.
func (k *backlogWithPriorities) pass(seconds int) {
	for range seconds {
		k.clock.ns.Add(second)
		k.b.Tend(context.Background())
		time.Sleep(time.Second)
	}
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
		k := newBacklogWithPriorities(t)
		w, rung := k.begin(t)
		time.Sleep(5 * time.Millisecond)
		require.Empty(t, lease(t, w, 1), "it has not reached the critical job")
		require.EqualValues(t, 2*criticalOffset+1, k.diagnosis().Ready)
		require.Contains(t, k.diagnosis().Diagnosis, "still reading the topic's older messages in 1 partition")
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
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		synctest.Wait()
		k.begin(t)
		put(t, k.p, inLane(t, protocol.LaneHigh, "meanwhile"))
		require.NoError(t, k.p.Checkpoints().Save(true))
		require.Equal(t, k.p.Log().Written().Index, k.p.internals().Checkpoint)
		k.restart(t)
		k.requireFirst(t, criticalOffset, 2*criticalOffset+1, 0)
	})
}

func TestReplayCompletesABackfillBeforeTheLeasesOfItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		k.requireFirst(t, criticalOffset)
		require.NoError(t, k.p.Inspect().Rebuild())
		put(t, k.p, entry(t, "normal"))
		k.requireFirst(t, 2*criticalOffset+1, 0)
	})
}

func TestBackfillSurvivesReadErrorsAndRequestsWaitForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		k.begin(t)
		k.badReads.Store(true)
		_, err := k.p.Purge(t.Context(), "new", false)
		require.ErrorIs(t, err, syscall.EIO)
		k.badReads.Store(false)
		page, err := k.p.Peek(&protocol.Peek{Name: "new", State: protocol.StateAny, Limit: 1})
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		k.requireFirst(t, criticalOffset, 0)
	})
}

func TestFirstLeaseOfANewQueueFindsItsJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		w, _ := consume(t, k.p, strict("new"), 2)
		require.Equal(t, []uint64{criticalOffset}, offsets(lease(t, w, 1)))

		w, _ = consume(t, k.p, strict("rebuilt"), 3)
		require.NoError(t, k.p.Inspect().Rebuild()) // which must not empty the queue again
		require.Equal(t, []uint64{criticalOffset}, offsets(lease(t, w, 1)))
	})
}

func TestCountsOfANewQueueWaitForItsBackfill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		_, err := k.b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingTTL, Value: 1000}})
		require.NoError(t, err)
		k.clock.ns.Add(2 * second)
		put(t, k.p, entry(t, "fresh"))
		info, err := k.b.CreateSubscription(t.Context(), "t", strict("created"), 0)
		require.NoError(t, err)
		require.EqualValues(t, 1, info.Counts.Ready)
		k.begin(t)
		require.EqualValues(t, 1, account(t, k.p, "new").Ready)
	})
}

func TestLongBackfillRefusesConsumersWithoutBlockingTheirConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		k.begin(t)
		k.clock.ns.Add(6 * second)
		_, _, err := k.p.Consume(t.Context(), strict("new"), partition.ConsumerOptions{Consumer: 3, Wake: func() {}})
		require.ErrorIs(t, err, protocol.Throttled)
	})
}

func TestFailingBackfillIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBacklogWithPriorities(t)
		k.begin(t)
		k.badReads.Store(true)
		require.NoError(t, k.p.Checkpoints().Save(true))
		k.pass(35)
		require.Contains(t, k.problems(), "reading the older messages for a new queue has failed")
		require.Equal(t, activity.Stalled, k.diagnosis().State)
		require.Contains(t, k.diagnosis().Diagnosis, "cannot read the topic's older messages")
		k.badReads.Store(false)
		k.pass(15)
		require.Empty(t, k.problems())
	})
}
