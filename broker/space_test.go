package broker

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// logging opens a broker whose warnings go to the returned buffer.
func logging(t *testing.T, disk vfs.FS, c *clock) (*Broker, *bytes.Buffer) {
	var log bytes.Buffer
	o := at(disk, c)
	o.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return open(t, o), &log
}

func limitBytes(t *testing.T, b *Broker, limit uint64) {
	t.Helper()
	_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: limit}})
	require.NoError(t, err)
}

// reopenFull restarts b on a full disk.
func reopenFull(t *testing.T, b *Broker, disk *vfs.Mem, c *clock) (*Broker, *bytes.Buffer) {
	require.NoError(t, b.Close())
	disk.SetSpace(1<<20, 1<<30)
	return logging(t, disk, c)
}

// Guarantee: space can be freed on a full disk.
func TestALowerSizeLimitKeepsTheNewestMessagesThatFit(t *testing.T) {
	const limit = 256 << 10
	for _, full := range []bool{false, true} {
		disk, c := vfs.NewMem(), new(clock)
		b, log := logging(t, disk, c)
		fill(t, obtain(t, b, "t"), "old", 10)
		if full {
			b, log = reopenFull(t, b, disk, c)
		}
		p := obtain(t, b, "t")
		size := int64(p.PartLog().Info().Bytes)
		limitBytes(t, b, 1<<20)
		tend(b)
		require.Zero(t, p.PartLog().Start(), "it is within the limit")

		limits := protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: limit}}
		preview, err := p.Retention().PreviewChange(limits)
		require.NoError(t, err)
		limitBytes(t, b, limit)
		tend(b)
		require.Equal(t, preview.Messages, p.PartLog().Start())
		require.EqualValues(t, 90-limit/(size/90), p.PartLog().Start(), "full: %v", full)
		require.LessOrEqual(t, int64(p.PartLog().Info().Bytes), int64(limit))
		require.NotContains(t, log.String(), "level=ERROR")
	}
}

func TestALowerAgeLimitRemovesTheOlderMessagesOfASegment(t *testing.T) {
	for name, c := range map[string]struct {
		retention time.Duration
		full      bool
		start     uint64
	}{
		"much lower":                     {150 * time.Minute, false, 8},
		"slightly lower":                 {390 * time.Minute, false, 4},
		"slightly lower, on a full disk": {390 * time.Minute, true, 4},
		"nothing is older":               {11 * time.Hour, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			disk, now := vfs.NewMem(), new(clock)
			b, _ := logging(t, disk, now)
			for range 10 {
				publish(t, obtain(t, b, "t"), "hourly")
				now.ns.Add(hour)
			}
			if c.full {
				b, _ = reopenFull(t, b, disk, now)
			}
			_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(c.retention.Milliseconds())}})
			require.NoError(t, err)
			tend(b)
			require.Equal(t, c.start, obtain(t, b, "t").PartLog().Start())

			now.ns.Add(hour)
			tend(b)
			require.Equal(t, c.start, obtain(t, b, "t").PartLog().Start(), "an unchanged limit removes whole segments")
		})
	}
}

func TestALowerAgeLimitFreesAFullDiskAfterARestart(t *testing.T) {
	disk, now := vfs.NewMem(), new(clock)
	o := at(disk, now)
	o.Upkeep = -1
	b := open(t, o)
	for range 10 {
		publish(t, obtain(t, b, "t"), "hourly")
		now.ns.Add(hour)
	}
	lower := protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64((390 * time.Minute).Milliseconds())}}
	_, err := b.Alter("t", lower)
	require.NoError(t, err)
	b, _ = reopenFull(t, b, disk, now)
	tend(b)
	require.EqualValues(t, 4, obtain(t, b, "t").PartLog().Start())

	now.ns.Add(hour)
	tend(b)
	require.EqualValues(t, 4, obtain(t, b, "t").PartLog().Start(), "later rounds rewrite nothing")
}

// segmentFiles lists the files of the segments of "t".
func segmentFiles(t *testing.T, p *Partition, disk vfs.FS) (names []string) {
	files, err := disk.ReadDir(p.Log().Dir())
	require.NoError(t, err)
	for _, f := range files {
		if strings.HasSuffix(f.Name, ".wal") {
			names = append(names, f.Name)
		}
	}
	return names
}

func TestATrimEndsAtItsPositionAndFreesTheSpaceBeforeIt(t *testing.T) {
	for _, full := range []bool{false, true} {
		disk, c := vfs.NewMem(), new(clock)
		b, _ := logging(t, disk, c)
		fill(t, obtain(t, b, "t"), "old", 10)
		if full {
			b, _ = reopenFull(t, b, disk, c)
		}
		p := obtain(t, b, "t")
		size, files := p.PartLog().Info().Bytes, segmentFiles(t, p, disk)

		preview, err := p.Retention().Trim(protocol.At(30), binding.Unlimited, retention.Preview)
		require.NoError(t, err)
		require.Equal(t, files, segmentFiles(t, p, disk), "a preview changes nothing")
		done, err := p.Retention().Trim(protocol.At(30), binding.Unlimited, retention.Erase)
		require.NoError(t, err)
		require.EqualValues(t, 30, done.Records)
		require.InDelta(t, size/3, done.Freed, 100)
		require.Equal(t, []uint64{preview.Start, preview.Records, preview.Freed}, []uint64{done.Start, done.Records, done.Freed})
		require.EqualValues(t, 30, p.Log().Start(), "the files no longer have them")

		require.NoError(t, b.Close())
		b, _ = logging(t, disk, c)
		require.EqualValues(t, 30, obtain(t, b, "t").PartLog().Start())
	}
}

func TestATrimInsideABatchOutlastsCompactionAndBothCheckpoints(t *testing.T) {
	disk, c := vfs.NewMem(), new(clock)
	b := open(t, at(disk, c))
	k := compacted(t, b, 1000)
	consume(t, k.p, group("x"), 1)
	publish(t, k.p, "a", "b", "c")
	_, err := k.p.Retention().Trim(protocol.At(2), binding.Unlimited, retention.Erase)
	require.NoError(t, err)

	spent, err := k.p.Inspect().Spent()
	require.NoError(t, err)
	var trims int
	require.NoError(t, k.p.Log().Replay(0, func(f protocol.Frame) error {
		if f.Opcode() == protocol.ControlTrim {
			trims++
			require.False(t, spent.Record(f), "only this record hides the first two messages")
		}
		return nil
	}))
	require.Equal(t, 1, trims)
}

func TestATrimInsideABatchAlsoHoldsForReadersOfTheArchive(t *testing.T) {
	disk, c := vfs.NewMem(), new(clock)
	b := open(t, at(disk, c))
	p := obtain(t, b, "t")
	publish(t, p, "a", "b", "c")
	_, err := p.Retention().Trim(protocol.At(2), binding.Unlimited, retention.Erase)
	require.NoError(t, err)
	require.EqualValues(t, 2, p.Reader().Stretch(true).Start())

	require.NoError(t, b.Close())
	p = obtain(t, open(t, at(disk, c)), "t")
	require.EqualValues(t, 2, p.Reader().Stretch(true).Start())
}

func TestALargeSegmentIsDividedInTheBackground(t *testing.T) {
	const messages = 70 // of nearly 1 MiB
	for name, remove := range map[string]func(*Broker, *Partition){
		"limit": func(b *Broker, _ *Partition) { limitBytes(t, b, 10<<20) },
		"trim": func(_ *Broker, p *Partition) {
			done, err := p.Retention().Trim(protocol.At(messages-10), binding.Unlimited, retention.Erase)
			require.NoError(t, err)
			require.Greater(t, done.Freed, uint64(50<<20))
			require.EqualValues(t, messages-10, p.PartLog().Start(), "readers need not wait")
		},
	} {
		o := at(vfs.NewMem(), new(clock))
		o.Upkeep = -1
		b := open(t, o)
		p := obtain(t, b, "t")
		for range messages {
			publish(t, p, strings.Repeat("x", 1<<20-1000))
		}
		remove(b, p)
		require.NoError(t, p.Maintain(t.Context()))
		require.Zero(t, p.Log().Start(), name)

		b.Runtime().Compactor.Compact(t.Context())
		require.NoError(t, p.Maintain(t.Context()))
		require.EqualValues(t, messages-10, p.Log().Start(), name)
	}
}

func TestCompactionStartsEarlyWhenSpaceRunsLow(t *testing.T) {
	const written = 100 * 10_000 // bytes
	for name, c := range map[string]struct {
		free    uint64
		archive uint64
		early   bool
	}{
		"ample space":     {1 << 30, 0, false},
		"little space":    {16<<20 + 2*written, 0, true},
		"a full disk":     {8 << 20, 0, true},
		"with an archive": {16<<20 + 2*written, 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			disk, now := vfs.NewMem(), new(clock)
			o := at(disk, now)
			o.Upkeep = -1
			b := open(t, o)
			obtain(t, b, "t")
			_, err := b.Alter("t", protocol.TopicSettings{{ID: protocol.SettingCleanup, Value: uint64(protocol.CleanupCompact)}, {ID: protocol.SettingArchive, Value: c.archive}})
			require.NoError(t, err)
			for range 100 {
				var batch protocol.Batch
				require.NoError(t, batch.Add([]byte("key"), make([]byte, written/100), nil))
				run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
				require.NoError(t, err)
				_, err = obtain(t, b, "t").Append([]storage.Entry{{Run: run}}, true)
				require.NoError(t, err)
			}
			require.NoError(t, b.Close())

			disk.SetSpace(c.free, 1<<31)
			b = open(t, o)
			p := obtain(t, b, "t")
			runsInMaintenance(t, b, p)
			require.Equal(t, c.early, p.PartLog().Info().Bytes < written/10)
			require.Zero(t, runsInMaintenance(t, b, p), "nothing is new")
		})
	}
}

func TestATrimThatFreesNothingOnAFullDiskSaysWhy(t *testing.T) {
	disk, c := vfs.NewMem(), new(clock)
	b, _ := logging(t, disk, c)
	p := obtain(t, b, "t")
	publish(t, p, "a", "b")
	scheduleOne(t, p, c.now()+3600*second, strings.Repeat("x", 8000))
	b, _ = reopenFull(t, b, disk, c)
	p = obtain(t, b, "t")
	for _, look := range []bool{true, false} {
		_, err := p.Retention().Trim(protocol.At(1), binding.Unlimited, retention.ModeOf(look))
		require.ErrorContains(t, err, "offset 1 lies in the first segment")
		_, err = p.Retention().Trim(protocol.End, binding.Unlimited, retention.ModeOf(look))
		require.ErrorContains(t, err, "delayed messages")
		_, err = p.Retention().Trim(protocol.Start, binding.Unlimited, retention.ModeOf(look))
		require.NoError(t, err, "nothing was asked for")
	}
}

func TestATrimToTheEndRemovesMessagesThatAreNotVisibleYet(t *testing.T) {
	o := at(vfs.NewMem(), new(clock))
	o.WriteBehindInterval = time.Hour
	p := obtain(t, open(t, o), "t")
	publish(t, p, "a")
	_, err := p.Append(entry(t, "b"), false)
	require.NoError(t, err)
	require.EqualValues(t, 1, p.PartLog().Visible().Offset)
	for _, look := range []bool{true, false} {
		it, err := p.Retention().Trim(protocol.End, binding.Unlimited, retention.ModeOf(look))
		require.NoError(t, err)
		require.EqualValues(t, 2, it.Records)
	}
}

func TestExpiredWorkIsForeseenAndLoggedOnceAMinute(t *testing.T) {
	c := new(clock)
	b, log := logging(t, vfs.NewMem(), c)
	p := small(t, b, time.Hour, 256<<10)
	consume(t, p, group("g", uint64(protocol.SettingRetain), 0), 1)
	used := func() (u retention.Used) {
		p.Retention().EachUsed(anyhow, func(_ string, got retention.Used) { u = got })
		return u
	}
	warnings := func() (list []string) {
		for line := range strings.Lines(log.String()) {
			_, attrs, _ := strings.Cut(strings.TrimSpace(line), `a queue had not settled" `)
			list = append(list, attrs)
		}
		return list
	}
	require.Zero(t, used())
	fill(t, p, "a", 3)
	c.ns.Add(45 * 60 * second)
	tend(b)
	require.InDelta(t, 0.75, used().Age, 0.001)
	require.InDelta(t, 0.83, used().Size, 0.01)
	require.Empty(t, warnings())

	fill(t, p, "b", 1)
	require.Greater(t, used().Size, 1.0)
	tend(b)
	want := []string{"topic=t subscription=g messages=8"}
	require.Equal(t, want, warnings())
	for range 2 {
		fill(t, p, "c", 1)
		tend(b)
	}
	require.Equal(t, want, warnings())
	c.ns.Add(60 * second)
	tend(b)
	want = append(want, "topic=t subscription=g messages=16")
	require.Equal(t, want, warnings())

	c.ns.Add(3601 * second)
	tend(b)
	require.Equal(t, append(want, "topic=t subscription=g messages=30"), warnings(), "by age")
	require.EqualValues(t, 54, stat(t, b, "messages_expired_retention"))
	require.Zero(t, used())
}

func TestATrimRemovesASealedSegmentThatHasNoSuccessor(t *testing.T) {
	for _, delayed := range []bool{false, true} {
		var noFiles atomic.Bool
		disk, c := vfs.NewMem(), new(clock)
		b, _ := logging(t, disk, c)
		fill(t, obtain(t, b, "t"), "old", 1)
		if delayed {
			scheduleOne(t, obtain(t, b, "t"), c.now()+3600*second, "x")
		}
		require.NoError(t, b.Close())
		disk.SetSpace(1<<20, 1<<30)
		b, _ = logging(t, vfs.Fault(disk, func(op vfs.Op) error {
			if noFiles.Load() && op.Kind == vfs.OpCreate && strings.Contains(op.Name, ".wal") {
				return syscall.ENOSPC
			}
			return nil
		}), c)
		p := obtain(t, b, "t")
		noFiles.Store(true)
		_, err := p.Retention().Trim(protocol.End, binding.Unlimited, retention.Erase) // seals the segment, but cannot create the next
		require.Error(t, err)
		noFiles.Store(false)

		for _, look := range []bool{true, false} { // the command line stops at a refused preview
			it, err := p.Retention().Trim(protocol.End, binding.Unlimited, retention.ModeOf(look))
			require.NoError(t, err)
			require.EqualValues(t, 9, it.Records)
		}
	}
}

func TestATrimThatRunsOutOfSpaceNeverDeniesItsEffect(t *testing.T) {
	for refused := int64(1); ; refused++ {
		disk, c := vfs.NewMem(), new(clock)
		var left atomic.Int64 // the call that takes it to 0 is refused
		b, _ := logging(t, vfs.Fault(disk, func(op vfs.Op) error {
			needsSpace := op.Kind == vfs.OpCreate || op.Kind == vfs.OpRename || op.Kind == vfs.OpSyncDir
			if needsSpace && left.Add(-1) == 0 {
				return syscall.ENOSPC
			}
			return nil
		}), c)
		p := obtain(t, b, "t")
		publish(t, p, "old")
		require.NoError(t, p.Log().Seal())
		publish(t, p, "new")

		left.Store(refused)
		_, err := p.Retention().Trim(protocol.At(1), binding.Unlimited, retention.Erase)
		if left.Swap(0) > 0 {
			require.NoError(t, err)
			return
		}
		if err != nil && !errors.Is(err, protocol.UnknownOutcome) {
			restarted, _ := logging(t, disk.CrashClean(), c)
			require.Zero(t, obtain(t, restarted, "t").PartLog().Start(), "call %d: %v", refused, err)
		}
	}
}
