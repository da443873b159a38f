package broker

import (
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// A killed broker can leave names in the page cache only, and the next one serves them.
func TestOpenFlushesTheNamesOfAKilledBroker(t *testing.T) {
	disk := vfs.NewMem()
	dir := obtain(t, open(t, options(disk)), "t").topic.dir
	for _, name := range []string{dir, path.Join(dir, catalog.File)} {
		killed := disk.CrashClean()
		require.NoError(t, errors.Join(killed.Rename(name, name+".tmp"), killed.SyncDir(path.Dir(name)), killed.Rename(name+".tmp", name)))
		open(t, options(killed))
		for seed := range uint64(16) {
			_, err := killed.Crash(rand.New(rand.NewPCG(seed, 1))).Stat(name)
			require.NoError(t, err)
		}
	}
}

// If the file returned after a power cut, a queue that had consumers since could be removed as idle.
func TestIdleTimesAreDurablyRemovedAtTheStart(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, open(t, options(disk)).Close())
	disk = disk.CrashClean()
	require.NoError(t, sealed.Write(disk, idleFile, idleKind, idleVersion, []byte("{}")))
	open(t, options(disk))
	for seed := range uint64(16) {
		_, err := disk.Crash(rand.New(rand.NewPCG(seed, 1))).Stat(idleFile)
		require.ErrorIs(t, err, fs.ErrNotExist)
	}
}

// A repeat appends nothing, so it has to ask for the flush of its first copy.
func TestDurableRepeatFlushesTheFirstCopy(t *testing.T) {
	for name, repeat := range map[string]func(*testing.T, *Partition){
		"message": func(t *testing.T, p *Partition) {
			for _, durable := range []bool{false, true} {
				require.NoError(t, p.AppendOnce([]storage.Entry{plainly(t, 7, 0, 0, 1)}, durable, nil)[0].Err)
			}
		},
		"delayed message": func(t *testing.T, p *Partition) {
			later := protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: uint64(time.Now().Add(time.Hour).UnixNano())}
			for _, durable := range []bool{false, true} {
				require.NoError(t, p.ScheduleOnce(new(numbered(t, later, 7, 0, 0, 1)), durable).Err)
			}
		},
		"occurrences": func(t *testing.T, p *Partition) {
			_, err := p.Append(entry(t, "first"), false)
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.NoError(t, p.Cron().AppendOccurrences(ctx, nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				now := func() int64 { return time.Now().UnixNano() }
				p := obtain(t, open(t, Options{FS: vfs.NewMem(), Now: now, Upkeep: -1, WriteBehindInterval: time.Hour}), "t")
				repeat(t, p)
				time.Sleep(time.Second)
				durable, err := p.PartLog().DurableIndex()
				require.NoError(t, err)
				require.EqualValues(t, 1, durable)
			})
		})
	}
}

// A partition that was read-only lacks the subscriptions that its topic has gained meanwhile.
func TestMissedSubscriptionIsDurableOnceItIsAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := obtain(t, open(t, options(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync {
				time.Sleep(time.Millisecond) // so that a call which does not wait overtakes the flush
			}
			return nil
		}))), "t")
		defer time.Sleep(time.Second)
		synctest.Wait()
		p.topic.subs.byName = map[string]*subscription{"q": {generation: 1, name: "q", spec: protocol.SubscriptionSpec{Name: "q", From: protocol.Start}}}
		require.NoError(t, topicHooks{p.topic}.CompleteSubscriptions(p.Core))
		durable, err := p.PartLog().DurableIndex()
		require.NoError(t, err)
		require.EqualValues(t, 1, durable)
	})
}
