//go:build !skiplong

package retention

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOffsetSetAgreesWithAList(t *testing.T) {
	members := []uint64{0, 63, 64, 130, 700}
	var s offsetSet
	for _, offset := range slices.Backward(members) {
		s.add(offset)
		s.add(offset)
	}
	require.EqualValues(t, len(members), s.count)
	require.Equal(t, members, slices.Collect(s.ascending()))
	for base := range uint64(800) {
		for _, end := range []uint64{base, base + 1, base + 63, base + 64, base + 400, math.MaxUint64} {
			want := slices.ContainsFunc(members, func(offset uint64) bool { return base <= offset && offset < end })
			require.Equal(t, want, s.overlaps(base, end), "[%d, %d)", base, end)
		}
	}
}
