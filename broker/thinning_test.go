package broker

import (
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// snoozedAmongFinished is a topic with a retention of an hour. Of its first batch, the job at offset 1 is snoozed for
// 20 days. Ten segments of finished jobs follow, and among them a delayed message and a cancelled one.
type snoozedAmongFinished struct {
	b     *Broker
	p     *Partition
	disk  *vfs.Mem
	clock clock

	slowRewrite atomic.Bool // the next rewrite of the first segment signals rewriting, and takes a second
	rewriting   chan struct{}
}

// firstSegment begins the names of all versions of a log's first segment.
const firstSegment = "00000000000000000000-"

const day = 24 * 3600 * second

func newSnoozedAmongFinished(t *testing.T, changes ...func(*Options)) *snoozedAmongFinished {
	k := &snoozedAmongFinished{disk: vfs.NewMem(), rewriting: make(chan struct{}, 1)}
	o := at(vfs.Fault(k.disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate && strings.HasPrefix(path.Base(op.Name), firstSegment) && k.slowRewrite.Swap(false) {
			k.rewriting <- struct{}{}
			time.Sleep(time.Second)
		}
		return nil
	}), &k.clock)
	for _, change := range changes {
		change(&o)
	}
	k.b = open(t, o)
	k.p = small(t, k.b, time.Hour, 0)
	w, _ := consume(t, k.p, group("g", uint64(protocol.SettingRetain), 1), 1)
	publish(t, k.p, "finished", "snoozed", "finished")
	settle(t, w, protocol.SettleAck, lease(t, w, 1)[0], 0)
	settle(t, w, protocol.SettleSnooze, lease(t, w, 1)[0], uint32(20*day/1e6))
	cancelled := scheduleOne(t, k.p, k.clock.now()+10*day, "cancelled")
	for i := range 10 {
		fill(t, k.p, "job", 1)
		for _, g := range leaseAll(t, w) {
			settle(t, w, protocol.SettleAck, g, 0)
		}
		if i == 5 {
			scheduleOne(t, k.p, k.clock.now()+10*day, "delayed")
			_, err := k.p.Delays().Cancel(t.Context(), cancelled)
			require.NoError(t, err)
		}
	}
	return k
}

// age lets two days of maintenance pass, and returns the size of the log.
func (k *snoozedAmongFinished) age(t *testing.T) int64 {
	for range 2 {
		k.clock.ns.Add(day)
		tend(k.b)
		time.Sleep(time.Minute) // the compactor runs
	}
	size, _ := k.p.Log().Size()
	return size
}

func TestSnoozedJobKeepsOnlyItselfPastRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSnoozedAmongFinished(t)
		require.Less(t, k.age(t), int64(8<<10), "the jobs took 720 kB")
		require.Equal(t, []string{"snoozed"}, contents(t, k.p))
		require.Equal(t, []string{"PUBLISHED", "DELIVERED g", "SNOOZED g"}, traceKinds(t, k.p, protocol.Trace{Offset: 1}))
		before := account(t, k.p, "g")

		k.clock.ns.Add(20 * day)
		o := at(k.disk.CrashClean(), &k.clock)
		o.Upkeep = -1
		b := open(t, o)
		p := obtain(t, b, "t")
		until(t, "fired", func() bool { b.Tick(); return len(contents(t, p)) == 2 })
		require.Equal(t, []string{"snoozed", "delayed"}, contents(t, p))
		w, _ := consume(t, p, group("g"), 2)
		require.Equal(t, []uint64{1, before.Accepted}, slices.Sorted(slices.Values(offsets(leaseAll(t, w)))))
		require.Equal(t, before.Acked, account(t, p, "g").Acked)
		require.Zero(t, account(t, p, "g").Expired)
	})
}

func TestThinningKeepsAJobThatHasJustEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSnoozedAmongFinished(t)
		w, _ := consume(t, k.p, group("g"), 2)
		publish(t, k.p, "late")
		settle(t, w, protocol.SettleSnooze, lease(t, w, 1)[0], uint32(day/1e6))
		fill(t, k.p, "job", 1)
		for _, g := range leaseAll(t, w) {
			settle(t, w, protocol.SettleAck, g, 0)
		}
		k.clock.ns.Add(day + second)
		k.b.Tick()
		settle(t, w, protocol.SettleAck, lease(t, w, 1)[0], 0)
		tend(k.b)
		time.Sleep(time.Minute) // the compactor runs
		require.Subset(t, contents(t, k.p), []string{"snoozed", "late"})
		require.NotContains(t, contents(t, k.p), "finished")
		k.age(t)
		require.Equal(t, []string{"snoozed"}, contents(t, k.p))
	})
}

func TestThinningLeavesWhatOthersStillNeed(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, k *snoozedAmongFinished){
		"another queue": func(t *testing.T, k *snoozedAmongFinished) { consume(t, k.p, group("idle"), 2) },
		"the interest policy": func(t *testing.T, k *snoozedAmongFinished) {
			_, err := k.b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}})
			require.NoError(t, err)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := newSnoozedAmongFinished(t)
			prepare(t, k)
			k.age(t)
			require.Equal(t, 90, k.finishedJobs(t), name)
		})
	}
}

// Guarantee: retention keeps only what is needed, and tells readers what it removed.
func TestNothingButANeedStopsAThinning(t *testing.T) {
	setting := func(id protocol.SettingID, value uint64) func(*testing.T, *snoozedAmongFinished) {
		return func(t *testing.T, k *snoozedAmongFinished) {
			_, err := k.b.Alter("t", protocol.TopicSettings{{ID: id, Value: value}})
			require.NoError(t, err)
		}
	}
	for name, prepare := range map[string]func(t *testing.T, k *snoozedAmongFinished){
		"an idle group": func(t *testing.T, k *snoozedAmongFinished) {
			answers := newAnswers()
			start(k.p, answers, 0, "readers", 0, 3)
			answers.wait(t, 1)
		},
		"an idle queue without retain": func(t *testing.T, k *snoozedAmongFinished) {
			consume(t, k.p, group("idle", uint64(protocol.SettingRetain), 0), 2)
		},
		"an archive": setting(protocol.SettingArchive, 1),
		"compaction": setting(protocol.SettingCleanup, uint64(protocol.CleanupCompact|protocol.CleanupDelete)),
	} {
		synctest.Test(t, func(t *testing.T) {
			k := newSnoozedAmongFinished(t)
			prepare(t, k)
			k.age(t)
			require.Equal(t, []string{"snoozed"}, contents(t, k.p), name)
			require.Equal(t, k.p.PartLog().Visible().Offset, k.p.PartLog().StreamStart(), name)
		})
	}
}

func TestACompactedTopicIsNotThinnedDuringAHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSnoozedAmongFinished(t, func(o *Options) { o.UpgradeHold = "0.10.0" })
		both := uint64(protocol.CleanupCompact | protocol.CleanupDelete)
		_, err := k.b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: both}})
		require.NoError(t, err)
		k.age(t)
		require.Equal(t, 90, k.finishedJobs(t))
	})
}

func TestAFinishedJobKeepsOnlyItselfForItsStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSnoozedAmongFinished(t)
		w, _ := consume(t, k.p, group("g"), 2)
		k.clock.ns.Add(20*day + second)
		k.b.Tick()
		for _, g := range leaseAll(t, w) {
			settle(t, w, protocol.SettleAck, g, 0)
		}
		tend(k.b)
		time.Sleep(time.Minute) // the compactor runs
		require.Contains(t, contents(t, k.p), "snoozed")
		require.Zero(t, k.finishedJobs(t))
	})
}

func (k *snoozedAmongFinished) finishedJobs(t *testing.T) int {
	return len(slices.DeleteFunc(contents(t, k.p), func(v string) bool { return !strings.HasPrefix(v, "job") }))
}

func TestChangeEndsARunningThinning(t *testing.T) {
	for name, change := range map[string]func(t *testing.T, k *snoozedAmongFinished){
		"a new queue": func(t *testing.T, k *snoozedAmongFinished) { consume(t, k.p, group("idle"), 2) },
		"compaction": func(t *testing.T, k *snoozedAmongFinished) {
			_, err := k.b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}})
			require.NoError(t, err)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := newSnoozedAmongFinished(t)
			k.slowRewrite.Store(true)
			k.clock.ns.Add(day)
			tend(k.b)
			select {
			case <-k.rewriting:
			case <-time.After(time.Minute):
				t.Fatal("no thinning has begun")
			}
			change(t, k)
			time.Sleep(time.Minute)
			require.Equal(t, 90, k.finishedJobs(t), name)
		})
	}
}
