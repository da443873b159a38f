package storage

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestPreallocationPadsABusyFileOncePerFolioWithinItsSize(t *testing.T) {
	var s aheadSpace
	s.Found(3*folioSize + 100)
	for _, c := range []struct {
		end, unflushed, pad int64
		why                 string
	}{
		{10, 2*folioSize - 1, 0, "too little waits for the flush"},
		{20, 2 * folioSize, folioSize - 20, "to the end of the folio"},
		{30, 2 * folioSize, 0, "it is filled"},
		{2 * folioSize, 2 * folioSize, 0, "no folio is begun"},
		{3*folioSize + 1, 2 * folioSize, 99, "to the end of the file"},
		{4*folioSize + 1, 2 * folioSize, 0, "beyond what is prepared"},
	} {
		pad, _ := s.Reserve(c.end, c.unflushed)
		require.EqualValues(t, c.pad, len(pad), c.why)
	}
	require.NoError(t, s.Cut(5, false, func() error { return nil }))
	pad, _ := s.Reserve(10, 2*folioSize)
	require.Empty(t, pad, "what was prepared is cut off")
}

func TestPreallocationStepsOfZerosDoubleUpToTheirLimit(t *testing.T) {
	f, err := vfs.NewMem().Create("f")
	require.NoError(t, err)
	var s aheadSpace
	for i := range 9 {
		zeroed, err := s.Step(f, appendPattern{Limit: 1 << 30, Spare: 1 << 30, Durable: true})
		require.NoError(t, err)
		require.EqualValues(t, min(firstStep<<i, largestZeros), zeroed)
	}
}

// lastAllocation is a file that takes no space.
type lastAllocation struct {
	vfs.File
	size int64
}

func (f *lastAllocation) Allocate(_, size int64) error {
	f.size = size
	return nil
}

func TestPreallocationTakesLargeStepsOnlyForFastFiles(t *testing.T) {
	var s aheadSpace
	var f lastAllocation
	a := appendPattern{Limit: 1 << 40}
	for _, c := range []struct{ rate, spare, step int64 }{
		{1 << 20, 1 << 30, largestStep},
		{100<<20 + 1, 1 << 30, 100 << 20},
		{1 << 30, 1 << 30, largestFast},
		{1 << 30, 1 << 20, 1 << 20},
		{-1 << 20, 1 << 30, largestStep}, // it was cut
	} {
		for range 12 {
			a.Pos, a.Now, a.Spare = a.Pos+c.rate, a.Now+1e9, c.spare
			_, err := s.Step(&f, a)
			require.NoError(t, err)
		}
		require.Equal(t, c.step, f.size, "%d bytes a second", c.rate)
		_, due := s.Reserve(s.End()-largestStep/2, 0)
		require.False(t, due, "a large step is not followed earlier by the next")
	}
}

func TestPreallocationNeverOverwritesAppends(t *testing.T) {
	const limit = 8 << 20
	f, err := vfs.NewMem().Create("f")
	require.NoError(t, err)
	var s aheadSpace
	var stepper sync.WaitGroup
	steps := make(chan appendPattern)
	stepper.Go(func() {
		for a := range steps {
			_, err := s.Step(f, a)
			assert.NoError(t, err)
		}
	})
	r, ones, pos := rand.New(rand.NewPCG(1, 2)), bytes.Repeat([]byte{1}, 40_000), int64(0)
	for pos < limit/2 {
		b := ones[r.IntN(len(ones)):]
		pad, due := s.Reserve(pos+int64(len(b)), pos)
		_, err := f.WritevAt([][]byte{b, pad}, pos)
		require.NoError(t, err)
		pos += int64(len(b))
		if due {
			steps <- appendPattern{Limit: limit, Spare: 300_000, Durable: r.IntN(2) == 0}
		}
	}
	close(steps)
	stepper.Wait()
	all := make([]byte, pos)
	_, err = f.ReadAt(all, 0)
	require.NoError(t, err)
	require.Equal(t, -1, bytes.IndexByte(all, 0))
}

func TestPausedSpaceWritesNothingUntilItIsResumed(t *testing.T) {
	f, err := vfs.NewMem().Create("f")
	require.NoError(t, err)
	for _, durable := range []bool{false, true} {
		var s aheadSpace
		step := func() {
			_, err := s.Step(f, appendPattern{Limit: 1 << 30, Spare: 1 << 30, Durable: durable})
			require.NoError(t, err)
		}
		s.Pause()
		step()
		require.False(t, s.Covers(1))
		s.Resume()
		step()
		require.True(t, s.Covers(firstStep))
	}
}

// Otherwise a step near the end of a large file would fill all that a truncation has removed.
func TestStepEndsAtACut(t *testing.T) {
	f, err := vfs.NewMem().Create("f")
	require.NoError(t, err)
	var s aheadSpace
	before := s.cuts
	require.NoError(t, s.Cut(5, false, func() error { return nil }))
	n, err := s.zero(f, 1<<20, before)
	require.NoError(t, err)
	require.Zero(t, n)
}
