package broker

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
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

func TestALowerSizeLimitKeepsTheNewestMessagesWhileTheDiskHasRoom(t *testing.T) {
	b, log := logging(t, vfs.NewMem(), new(clock))
	p := obtain(t, b, "t")
	fill(t, p, "old", 10)
	limitBytes(t, b, 256<<10)
	fill(t, p, "new", 1) // seals the large segment
	tend(b)
	require.Zero(t, p.Start())

	fill(t, p, "new", 1) // half of the limit follows it
	tend(b)
	require.EqualValues(t, 90, p.Start())
	require.Empty(t, log.String())
}

func TestAFullDiskRemovesAnOversizedActiveSegment(t *testing.T) {
	disk, c := vfs.NewMem(), new(clock)
	b, _ := logging(t, disk, c)
	fill(t, obtain(t, b, "t"), "old", 10)
	b, log := reopenFull(t, b, disk, c)
	limitBytes(t, b, 1<<20)
	tend(b)
	require.Zero(t, obtain(t, b, "t").Start(), "it is within the limit")

	limitBytes(t, b, 256<<10)
	tend(b)
	require.EqualValues(t, 90, obtain(t, b, "t").Start())
	require.Equal(t, 1, strings.Count(log.String(), "too large for retention_bytes"))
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
		_, err := p.Trim(protocol.At(1), look)
		require.ErrorContains(t, err, "offset 1 lies in the first one")
		_, err = p.Trim(protocol.End, look)
		require.ErrorContains(t, err, "delayed messages")
		_, err = p.Trim(protocol.Start, look)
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
	require.EqualValues(t, 1, p.Visible().Offset)
	for _, look := range []bool{true, false} {
		it, err := p.Trim(protocol.End, look)
		require.NoError(t, err)
		require.EqualValues(t, 2, it.Records)
	}
}

func TestExpiredWorkIsForeseenAndLoggedOnceAMinute(t *testing.T) {
	c := new(clock)
	b, log := logging(t, vfs.NewMem(), c)
	p := small(t, b, time.Hour, 256<<10)
	consume(t, p, group("g"), 1)
	used := func() (u retention.Used) {
		p.core.Retention().EachUsed(anyhow, func(_ string, got retention.Used) { u = got })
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
		_, err := p.Trim(protocol.End, false) // seals the segment, but cannot create the next
		require.Error(t, err)
		noFiles.Store(false)

		for _, look := range []bool{true, false} { // the command line stops at a refused preview
			it, err := p.Trim(protocol.End, look)
			require.NoError(t, err)
			require.EqualValues(t, 9, it.Records)
		}
	}
}
