package replica

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
)

func TestRaftIsToldWhichEntriesTheLogNoLongerHas(t *testing.T) {
	script(t, 1, func(s *sim) {
		h := s.serving(1, nil)
		g := h.life.g
		log := raftLog{g}
		_, err := log.Snapshot()
		require.ErrorIs(t, err, raft.ErrSnapshotTemporarilyUnavailable)

		s.trimAll(h)
		snapshot, err := log.Snapshot()
		require.NoError(t, err)
		removed := snapshot.GetMetadata().GetIndex()
		require.Equal(t, g.replica.First()-1, removed)
		term, err := log.Term(removed)
		require.NoError(t, err)
		require.EqualValues(t, g.state.Term, term)
		_, err = log.Term(removed - 1)
		require.ErrorIs(t, err, raft.ErrCompacted)
		_, err = log.Entries(removed, g.last+1, math.MaxUint64)
		require.ErrorIs(t, err, raft.ErrCompacted)
		_, err = log.Term(g.last + 1)
		require.ErrorIs(t, err, raft.ErrUnavailable)
	})
}

func TestEntriesAreOfOneTermAndHaveTheSizeOfTheirFrames(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil).publish(1000)
		s.drain(nil)
		g := s.serving(2, nil).life.g
		entries, err := raftLog{g}.Entries(1, g.last+1, math.MaxUint64)
		require.NoError(t, err)
		require.Len(t, entries, 2)
		require.Greater(t, len(entries[0].Data), 500, "or Raft's limit of bytes in flight would not apply")
	})
}
