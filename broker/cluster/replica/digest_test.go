package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReplicasHaveEqualDigestsOfTheirCommittedFrames(t *testing.T) {
	s, h := ledGroup(t, 3)
	h.publish(10)
	h.publish(20)
	last := s.commit(h, 1)
	d, err := h.life.g.Digest(1, last)
	require.NoError(t, err)
	require.Equal(t, last, d.Last)
	require.Len(t, d.Frames, int(last))
	for i, sum := range d.Frames {
		require.EqualValues(t, i+1, sum.Index)
	}
	f, err := h.log.ReadFrame(last, nil)
	require.NoError(t, err)
	require.EqualValues(t, len(f), d.Frames[last-1].Size)
	require.NotEqual(t, d.Frames[last-2].Sum, d.Frames[last-1].Sum)

	other, err := s.nodes[1].g.Digest(last-1, last)
	require.NoError(t, err)
	require.Equal(t, d.Frames[last-2:], other.Frames, "a sum depends neither on the replica nor on the frames before it")
}

func TestADigestOfFramesThatAreNotCommittedIsRefused(t *testing.T) {
	s, h := ledGroup(t, 3)
	last := s.commit(h, 1)
	h.publish(10)
	for _, indexes := range [][2]uint64{{0, last}, {last, last - 1}, {1, last + 1}} {
		_, err := h.life.g.Digest(indexes[0], indexes[1])
		require.ErrorContains(t, err, "not committed here", indexes)
	}
}

func TestADigestSaysThatFramesWereRemoved(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.trimAll(h)
	g := h.life.g
	d, err := g.Digest(1, g.applied)
	require.NoError(t, err)
	require.Equal(t, Digest{Last: g.First() - 1, Removed: true}, d)
}

func TestFollowersHaveTheLeadersCompactedSegmentsAndCheckpoint(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.compactAll(h)
	s.goQuiet()
	leader, follower := h.life.g, s.nodes[1].g
	want, err := leader.Digest(1, leader.applied)
	require.NoError(t, err)
	require.NotZero(t, want.Compacted)
	got, err := follower.Digest(1, leader.applied)
	require.NoError(t, err)
	require.Equal(t, want, got)

	wantSums, err := leader.CheckpointSums()
	require.NoError(t, err)
	gotSums, err := follower.CheckpointSums()
	require.NoError(t, err)
	require.NotZero(t, wantSums[h.state.Index])
	require.Equal(t, wantSums[h.state.Index], gotSums[h.state.Index])
}
