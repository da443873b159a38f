package vfs

import (
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFreeSpaceFollowsFromTheFiles(t *testing.T) {
	const capacity = 4 * memPage
	m := NewMem()
	m.SetCapacity(capacity)
	free := func(disk *Mem) uint64 {
		free, total, err := disk.Space()
		require.NoError(t, err)
		require.EqualValues(t, capacity, total)
		return free
	}
	f, err := m.Create("a")
	require.NoError(t, err)
	_, err = f.WriteAt(make([]byte, 2*memPage+1), 0)
	require.NoError(t, err)
	require.EqualValues(t, memPage, free(m))
	require.EqualValues(t, memPage, free(m.CrashClean()))

	_, err = f.WriteAt([]byte{1}, capacity)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.NoError(t, f.Allocate(0, capacity))
	_, err = f.WriteAt([]byte{1}, capacity-1)
	require.NoError(t, err, "that space is allocated")

	require.NoError(t, m.Remove("a"))
	require.Zero(t, free(m), "the file is still open")
	require.NoError(t, f.Close())
	require.EqualValues(t, capacity, free(m))
}

func TestALostTruncationTakesNoFreeSpaceAway(t *testing.T) {
	m := NewMem()
	m.SetCapacity(4 * memPage)
	f, err := m.Create("a")
	require.NoError(t, err)
	require.NoError(t, f.Allocate(0, 4*memPage))
	require.NoError(t, f.Sync())
	require.NoError(t, m.SyncDir("."))
	require.NoError(t, f.Truncate(memPage))
	lost := 0
	for seed := range uint64(20) {
		image := m.Crash(rand.New(rand.NewPCG(seed, 0)))
		if image.Used() > memPage {
			lost++
		}
		free, _, err := image.Space()
		require.NoError(t, err)
		require.EqualValues(t, 3*memPage, free)
	}
	require.Positive(t, lost)
}
