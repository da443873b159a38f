package storage

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestCachedBlocksFollowAppendsAndTruncations(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	s, l, _ := testLog(t, vfs.NewMem(), newClock(), LogOptions{})
	var all []made
	grow := func(kinds ...kind) {
		all = append(all, fill(t, l, rng, slices.Repeat(kinds, 5))...)
		requireStream(t, l, all, 0, protocol.NoStop, 1<<20)
	}
	grow(plain, scheduled)
	grow(plain, scheduled)
	require.NoError(t, l.TruncateFrom(all[4].frame.Index()))
	all = all[:4]
	grow(scheduled, plain, plain)

	for pos := range int64(2 * cachedBlocks) {
		s.blocks.put(frameKey{files: l.active.descriptors, pos: pos}, nil)
	}
	require.Len(t, s.blocks.byKey, cachedBlocks)
	require.NoError(t, l.Close())
	require.Empty(t, s.blocks.byKey)
}
