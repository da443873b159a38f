package logindex

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIndexStaysBoundedAndFindsEveryRecord(t *testing.T) {
	for _, keys := range []uint64{4 * BlockKeys, 8 * maxBlocks * BlockKeys} {
		random := rand.New(rand.NewPCG(1, keys))
		var x Index
		keyAt, index := map[uint64]uint64{}, uint64(0)
		for range 2000 {
			first := random.Uint64N(keys)
			last := first + random.Uint64N(keys/4000+1)
			index += 1 + random.Uint64N(3*minGap)
			x.Add(first, last, Range{index, index})
			keyAt[index] = []uint64{first, last}[index%2]
		}
		kept := index / 2
		x.Trim(kept)
		x, err := Restore(x.AppendSnapshot(nil)) // which checks the bounds
		require.NoError(t, err)
		for index, key := range keyAt {
			covers := func(r Range) bool { return r.First <= index && index <= r.Last }
			require.True(t, index < kept || slices.ContainsFunc(x.Find(key), covers), "key %d at index %d", key, index)
		}
		x.Trim(index + 1)
		require.Zero(t, x)
	}
}

func TestDistantRecordsKeepTheirOwnRanges(t *testing.T) {
	x := Unknown(2, 10)
	x.Add(1, 1, Range{500, 501})
	x.Add(2, 2, Range{510, 510})
	x.Add(BlockKeys, BlockKeys, Range{700, 700})
	x.Add(3, 3, Range{9000, 9000})
	require.Equal(t, []Range{{1, 10}, {500, 510}, {9000, 9000}}, x.Find(1))
	require.Equal(t, []Range{{500, 510}, {9000, 9000}}, x.Find(2))
	require.Empty(t, x.Find(2*BlockKeys))

	whole := x.AppendSnapshot(nil)
	for n := range whole {
		_, err := Restore(whole[:n])
		require.ErrorIs(t, err, ErrSnapshot)
	}
	_, err := Restore(append(whole, 0))
	require.ErrorIs(t, err, ErrSnapshot)
}
