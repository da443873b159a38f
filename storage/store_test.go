package storage

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestNodeFileDamageFallsBackOnThePreviousCopy(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	s := openStore(t, m, c)
	id := s.NodeID()
	require.NoError(t, s.Close())
	flip(t, m, nodeName, 50, 1)
	var told atomic.Int32
	s, err := tryStore(t, m, StoreOptions{Now: c.now, OnError: func(error) { told.Add(1) }})
	require.NoError(t, err)
	require.Equal(t, id, s.NodeID())
	require.False(t, s.WasClean())
	require.Equal(t, int32(1), told.Load())
	require.NoError(t, s.Close())
	require.NoError(t, m.Remove(nodeName+".prev"))
	flip(t, m, nodeName, 50, 1)
	_, err = tryStore(t, m, StoreOptions{Now: c.now})
	require.ErrorContains(t, err, "remove NODE")
	s = openStore(t, func() vfs.FS { require.NoError(t, m.Remove(nodeName)); return m }(), c)
	require.NoError(t, s.Close())
}

// Logs of the other tests of crashes are flushed before they are busy enough to be padded.
func TestPreallocationPaddingSurvivesPowerLoss(t *testing.T) {
	c, m := newClock(), vfs.NewMem()
	var padded atomic.Int32
	s, err := tryStore(t, vfs.Fault(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev && (op.Pos+op.Size)%folioSize == 0 {
			padded.Add(1)
		}
		return nil
	}), StoreOptions{Now: c.now, WriteBehindInterval: time.Hour})
	require.NoError(t, err)
	defer stop(s)
	l, _, err := s.OpenLog(testDir, LogOptions{SegmentBytes: 2 << 20})
	require.NoError(t, err)
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 40 {
		appendRun(t, l, runOf(t, 1, 3, 10_000, uint64(i)))
		require.NoError(t, l.view().preallocate(l.active))
		if i%15 == 14 {
			require.NoError(t, l.Sync(t.Context()))
		}
		want := readAll(t, l, 0, 1<<20)
		require.Len(t, want, 3*(i+1))
		for image, least := range map[*vfs.Mem]int{m.CrashClean(): len(want), m.Crash(rng): int(l.Durable().Offset)} {
			again := openStore(t, image, c)
			found, _, err := again.OpenLog(testDir, LogOptions{})
			require.NoError(t, err)
			got := readAll(t, found, 0, 1<<20)
			require.GreaterOrEqual(t, len(got), least)
			for offset := range uint64(len(got)) {
				require.True(t, want[offset] == got[offset], "offset %d behind append %d", offset, i)
			}
			stop(again)
		}
	}
	require.GreaterOrEqual(t, padded.Load(), int32(4))
}

func TestPreallocationLeavesTheReserveAlone(t *testing.T) {
	c := newClock()
	m := vfs.NewMem()
	var on, off atomic.Int32
	s, err := tryStore(t, m, StoreOptions{Now: c.now, OnSpace: func(full bool, _ uint64) {
		if full {
			on.Add(1)
		} else {
			off.Add(1)
		}
	}})
	require.NoError(t, err)
	l, _, err := s.OpenLog(testDir, LogOptions{})
	require.NoError(t, err)
	m.SetSpace(33<<20, 1<<30) // a little more than twice the reserve
	s.checkSpace()
	require.LessOrEqual(t, s.spare(), int64(1<<20))
	for i := range 300 {
		appendRun(t, l, runOf(t, 2, 5, 1000, uint64(i)))
	}
	end := l.writtenMark()
	require.NoError(t, l.view().preallocate(l.active))
	size, err := end.seg.file.Size()
	require.NoError(t, err)
	require.LessOrEqual(t, size-end.pos, int64(2<<20), "steps are an eighth of what is spare")
	m.SetSpace(1<<20, 1<<30)
	s.checkSpace()
	require.Zero(t, s.spare())
	m.SetSpace(1<<30, 1<<30)
	s.checkSpace()
	require.Equal(t, [2]int32{1, 1}, [2]int32{on.Load(), off.Load()})
}

func TestPreallocationUsesTheCurrentFreeSpace(t *testing.T) {
	m := vfs.NewMem()
	s, _, _ := testLog(t, m, newClock(), LogOptions{})
	for _, beyond := range []int64{8 << 20, 1 << 20, 0} {
		m.SetSpace(uint64(2*s.opts.Reserve+beyond), 1<<40)
		require.Equal(t, beyond/8, s.spare())
	}
}

func TestClosingTheStoreFlushesWhatWaitsForWriteBehind(t *testing.T) {
	s, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	appendRun(t, l, runOf(t, 1, 1, 10, 1))
	require.Zero(t, l.Durable())
	require.Error(t, s.Close(), "its log is still open")
	require.Equal(t, l.Written(), l.Durable())
}
