package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnElectionIsCountedByItsWinner(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		s.serving(2, nil)
		require.Zero(t, s.nodes[2].node.Stats().Elections)
		stats := s.nodes[1].node.Stats()
		require.EqualValues(t, 1, stats.Elections)
		require.EqualValues(t, 1, stats.LeaderChanges)
	})
}

func TestALeadersStatusShowsAFollowerThatNeedsASnapshot(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		s.isolate(3)
		s.pass(1, nil)
		s.trimAll(h)
		s.pass(syncTicks+1, nil)
		members := h.life.g.Status().Members
		require.Equal(t, Member{Replica: threeMembers[1], Reachable: true, Match: h.life.g.last}, members[1])
		require.Equal(t, Member{Replica: threeMembers[2], Match: 1, Copying: true, Behind: true}, members[2])
		size, _ := h.log.Size()
		require.EqualValues(t, size, h.life.g.BytesAfter(members[2].Match))
		require.Zero(t, h.life.g.BytesAfter(members[1].Match))
	})
}
