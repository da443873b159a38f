package broker

import (
	"slices"
	"strings"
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
}

const day = 24 * 3600 * second

func newSnoozedAmongFinished(t *testing.T, retain uint64, settings ...protocol.Setting) *snoozedAmongFinished {
	k := &snoozedAmongFinished{disk: vfs.NewMem()}
	k.b = open(t, at(k.disk, &k.clock))
	k.p = small(t, k.b, time.Hour, 0, settings...)
	w, _ := consume(t, k.p, group("g", uint64(protocol.SettingRetain), retain), 1)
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
			_, err := k.p.CancelScheduled(t.Context(), cancelled)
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
	size, _ := k.p.core.Log().Size()
	return size
}

func TestSnoozedJobKeepsOnlyItselfPastRetention(t *testing.T) {
	interest := protocol.Setting{ID: protocol.SettingRetentionPolicy, Value: uint64(protocol.RetainInterest)}
	for retain, settings := range [][]protocol.Setting{{interest}, nil} {
		synctest.Test(t, func(t *testing.T) {
			k := newSnoozedAmongFinished(t, uint64(retain), settings...)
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
}

func TestThinningLeavesWhatOthersStillNeed(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, k *snoozedAmongFinished){
		"another queue": func(t *testing.T, k *snoozedAmongFinished) { consume(t, k.p, group("idle"), 2) },
		"a group": func(t *testing.T, k *snoozedAmongFinished) {
			answers := newAnswers()
			start(k.p, answers, 0, "readers", 0, 3)
			answers.wait(t, 1)
		},
		"an archive": func(t *testing.T, k *snoozedAmongFinished) {
			_, err := k.b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingArchive, Value: 1}})
			require.NoError(t, err)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := newSnoozedAmongFinished(t, 1)
			prepare(t, k)
			k.age(t)
			jobs := slices.DeleteFunc(contents(t, k.p), func(v string) bool { return !strings.HasPrefix(v, "job") })
			require.Len(t, jobs, 90, name)
		})
	}
}
