package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// TestRetentionLeavesNoOrphanAfterPowerLoss: what retention removes is off the disk after the next start,
// wherever the power was cut, and nothing of it is put aside.
//
// Reported elsewhere (redpanda#11787): orphaned files and descriptors.
func TestRetentionLeavesNoOrphanAfterPowerLoss(t *testing.T) {
	images := 0
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 5))
		c := newClock()
		m := vfs.NewMem()
		o := LogOptions{SegmentBytes: 12 << 10, Durable: true}
		_, l, _ := testLog(t, m, c, o)
		k := newKeyedLog(seed, 1000)
		k.fill(t, l, 150)
		require.NoError(t, l.Sync(context.Background()))
		var crashed []image
		m.OnSync(func(op, name string) {
			crashed = append(crashed, image{m.Crash(rng), 0, op + " " + name})
		})
		for range 3 {
			size, _ := l.Size()
			_, err := l.Retain(0, size*2/3, ^uint64(0))
			require.NoError(t, err)
			for range 6 {
				crashed = append(crashed, image{m.Crash(rng), 0, "removed"})
			}
		}
		end := l.Written()
		m.OnSync(nil)
		for i, img := range crashed {
			note := fmt.Sprintf("seed %d, image %d, %s", seed, i, img.note)
			for range 2 {
				s, l, rep := testLog(t, img.disk, c, o)
				require.False(t, rep.ReadOnly, note)
				require.Empty(t, rep.SetAside, note)
				require.Equal(t, end, l.Written(), note)
				noOrphans(t, img.disk, l, note)
				require.NoError(t, l.Close())
				require.NoError(t, s.Close())
			}
			images++
		}
	}
	require.Greater(t, images, 100)
}

// TestDescriptorsStayTheSameOverRestarts reads many partitions, with segments, archives and retention, and
// starts anew: files neither stay open nor are they left behind.
//
// Reported elsewhere (redpanda#11787): orphaned files and descriptors.
func TestDescriptorsStayTheSameOverRestarts(t *testing.T) {
	system.Test(t)
	t.Parallel()
	dir := t.TempDir()
	fsys, err := vfs.OS(dir)
	require.NoError(t, err)
	open := func() (n int) { // below dir: the collector closes what other tests left open, whenever it likes
		list, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Skip(err)
		}
		for _, fd := range list {
			if to, err := os.Readlink("/proc/self/fd/" + fd.Name()); err == nil && strings.Contains(to, t.Name()) {
				n++
			}
		}
		require.Positive(t, n, "the directory itself")
		return n
	}
	c := newClock()
	before := 0
	for start := range soak.Size(7, 20) {
		s := openStore(t, fsys, c)
		var logs []*Log
		for p := range 20 {
			l, rep, err := s.OpenLog(fmt.Sprint("topics/t.1/", p), LogOptions{SegmentBytes: 8 << 10, Archive: p%2 == 0, ArchiveBytes: 20 << 10})
			require.NoError(t, err)
			require.Empty(t, rep.SetAside)
			logs = append(logs, l)
			if start > 0 && p%5 != start%5 {
				continue
			}
			for i := range 8 {
				appendRun(t, l, runOf(t, 1, 5, 700, uint64(i)))
			}
			_, err = l.Retain(0, 8<<10, ^uint64(0))
			require.NoError(t, err)
			_, err = l.RetainArchive()
			require.NoError(t, err)
			readAll(t, l, l.Start(), 4<<10)
			historyFrames(t, l, l.History().Start(), 4<<10)
		}
		for _, l := range logs {
			require.NoError(t, l.Close())
			kept, n := l.Size()
			_, a := l.Archived()
			require.LessOrEqual(t, n, 3)
			require.LessOrEqual(t, a, 3, "%d", kept)
		}
		require.NoError(t, s.Close())
		if start == 0 {
			before = open()
		}
	}
	require.Equal(t, before, open(), "descriptors")
	files := 0
	for p := range 20 {
		list, err := fsys.ReadDir(fmt.Sprint("topics/t.1/", p))
		require.NoError(t, err)
		files += len(list)
	}
	require.LessOrEqual(t, files, 20*12)
}
