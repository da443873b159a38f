package replica

import (
	"context"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// scrub runs Scrub without a limit, and returns the positions that it reports.
func (n *simNode) scrub(ctx context.Context, from storage.End) (reached []storage.End) {
	n.g.Scrub(ctx, from, 0, func(next storage.End, _ int) { reached = append(reached, next) })
	n.run()
	return reached
}

func TestScrubReachesTheEndOfALogWhateverWasRemoved(t *testing.T) {
	for name, fill := range map[string]func(*sim, *simHost){
		"whole":     func(s *sim, h *simHost) { s.commit(h, 3) },
		"trimmed":   (*sim).trimAll,
		"compacted": (*sim).compactAll,
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 1)
			fill(s, h)
			end := h.log.Visible()
			reached := h.n.scrub(t.Context(), storage.End{})
			require.Len(t, reached, 1)
			require.Equal(t, []uint64{end.Index + 1, end.Offset}, []uint64{reached[0].Index, reached[0].Offset})
			require.NoError(t, h.life.g.Status().Err)
		})
	}
}

func TestScrubContinuesFromAPositionAndEndsAtDamage(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.commit(h, 3)
	n := s.nodes[1]
	n.damageFrames(t, 2)
	require.Len(t, n.scrub(t.Context(), storage.End{Index: 3, Offset: 1}), 1)
	require.NoError(t, n.g.Status().Err)
	require.Empty(t, n.scrub(t.Context(), storage.End{}))
	require.ErrorIs(t, n.g.Status().Err, ErrDamaged)
	require.Empty(t, n.scrub(t.Context(), storage.End{Index: 3, Offset: 1}), "a damaged replica is not examined")
}

func TestScrubFindsADamagedCheckpoint(t *testing.T) {
	_, h := ledGroup(t, 1)
	h.n.damageCheckpoints(t)
	require.Empty(t, h.n.scrub(t.Context(), storage.End{}))
	require.ErrorIs(t, h.life.g.Status().Err, ErrDamaged)
}

func TestACheckpointThatIsReplacedDuringAScrubIsNoDamage(t *testing.T) {
	_, h := ledGroup(t, 1)
	h.n.fail(vfs.OpOpen, "p/"+checkpointfile.Name(h.state.Index), fs.ErrNotExist)
	require.NotEmpty(t, h.n.scrub(t.Context(), storage.End{}))
	require.NoError(t, h.life.g.Status().Err)
}

func TestAStoppedReplicaIsNotExamined(t *testing.T) {
	_, h := ledGroup(t, 1)
	g := h.life.g
	h.n.stopReplica()
	require.False(t, g.examine(func() error { return nil }))
}

func TestOneIncompleteListingOfTheSegmentsIsNoDamage(t *testing.T) {
	s, h := ledGroup(t, 1)
	listings := 0
	h.n.diskFault = func(op vfs.Op) error {
		if op.Kind != vfs.OpReadDir {
			return nil
		}
		if listings++; listings == 1 {
			return fs.ErrNotExist
		}
		return nil
	}
	h.life.g.CheckFiles()
	s.drain(nil)
	require.NoError(t, h.life.g.Status().Err)
	require.Equal(t, 2, listings)
}

func TestANewLeaderWithoutTheCheckpointOfRemovedFramesDoesNotServe(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.trimAll(h)
	s.goQuiet()
	n := s.nodes[1]
	n.damageCheckpoints(t)
	takeovers := s.count["takeovers"]
	s.transferTo(n)
	s.until(t, nil, func() bool { return n.g.Status().Stopped })
	require.ErrorContains(t, n.g.Status().Err, errCheckpoint.Error())
	s.until(t, nil, func() bool { return s.leader() != nil && s.leader().g.lead.serving })
	require.Equal(t, takeovers+1, s.count["takeovers"], "only its successor's host was called")
}

func TestScrubKeepsToItsRateAndEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, h := ledGroup(t, 1)
		for range 3 {
			h.publish(pieceBytes - 100)
			h.publish(100)
		}
		s.drain(nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		pieces := 0
		h.life.g.Scrub(ctx, storage.End{}, pieceBytes, func(_ storage.End, size int) {
			require.InEpsilon(t, pieceBytes, size, 0.01)
			pieces++
		})
		require.Equal(t, 2, pieces, "the second piece waits until the first is paid for")
	})
}
