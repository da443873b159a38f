package vfs

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// alter does one thing to the file f of m, or returns an image of m.
func alter(t *testing.T, m *Mem, seed uint64) *Mem {
	rng := rand.New(rand.NewPCG(seed, 1))
	f, err := m.OpenWrite("f")
	require.NoError(t, err)
	pos, b := rng.Int64N(6*sectorSize), byte(rng.IntN(256))
	switch rng.IntN(11) {
	case 0, 1:
		return m.Crash(rng)
	case 2:
		return m.CrashClean()
	case 3, 4:
		_, err = f.WriteAt(bytes.Repeat([]byte{b}, rng.IntN(2*sectorSize)), pos)
	case 5, 6:
		err = f.Truncate(pos)
	case 7, 8:
		err = f.Sync()
	case 9:
		f.(*memFile).failSync()
	default:
		err = f.DropCache()
	}
	require.NoError(t, err)
	return nil
}

// TestCrashImagesThatShareBytesBehaveAsCopies does the same to two families of a disk, its images and theirs.
// In the second one every file is given arrays of its own after each step.
func TestCrashImagesThatShareBytesBehaveAsCopies(t *testing.T) {
	soak.Exhaustive(t)
	first := func() []*Mem {
		m := NewMem()
		create(t, m, "f", "first")
		syncEverything(m)
		return []*Mem{m}
	}
	for seed := range uint64(seeds) {
		rng := rand.New(rand.NewPCG(seed, 2))
		sharing, copies := first(), first()
		for step := range 60 {
			i, what := max(0, len(sharing)-1-rng.IntN(3)), rng.Uint64()
			if a, b := alter(t, sharing[i], what), alter(t, copies[i], what); a != nil {
				sharing, copies = append(sharing, a), append(copies, b)
			}
			for k := range sharing {
				got, want := sharing[k].base.names["f"], copies[k].base.names["f"]
				if !bytes.Equal(got.data, want.data) || !bytes.Equal(got.synced, want.synced) {
					t.Fatalf("seed %d, step %d on disk %d: disk %d differs", seed, step, i, k)
				}
				want.data, want.synced = bytes.Clone(want.data), bytes.Clone(want.synced)
				want.dataFrozen, want.syncedFrozen = false, false
			}
		}
	}
}

func TestCrashImageDoesNotCopyASyncedFile(t *testing.T) {
	m := NewMem()
	create(t, m, "f", "synced")
	syncEverything(m)
	image := m.Crash(rand.New(rand.NewPCG(1, 1))).CrashClean()
	require.Same(t, &m.base.names["f"].synced[0], &image.base.names["f"].data[0])
}
