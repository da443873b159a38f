package replica

import (
	"context"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
)

func archiving(cfg *GroupConfig) { cfg.Log.Archive = true }

func TestAReplicaThatGotASnapshotCopiesTheArchiveThatItLacks(t *testing.T) {
	s, h := ledGroup(t, 3, archiving)
	g := s.nodes[2].g
	require.False(t, g.MayLackArchive())
	s.isolate(3)
	s.compactAll(h)
	clear(s.cut)
	s.goQuiet()
	require.True(t, g.MayLackArchive())
	want, _ := h.log.Archived()
	require.NotZero(t, want)
	lack, err := g.ArchiveLack(t.Context(), 1)
	require.NoError(t, err)
	require.Equal(t, want, lack)

	left, err := g.CopyArchive(t.Context(), 1)
	require.NoError(t, err)
	require.Zero(t, left)
	have, _ := g.log.Archived()
	require.Equal(t, want, have)
}

func TestARebuiltReplicaAdoptsTheArchiveOfItsPredecessor(t *testing.T) {
	s, h := ledGroup(t, 3, archiving)
	n := s.nodes[2]
	s.compactAll(h)
	s.goQuiet()
	want, _ := n.g.log.Archived()
	require.NotZero(t, want)
	s.replace(n, 14)
	behind, err := n.g.AdoptArchives(t.Context())
	require.NoError(t, err)
	require.True(t, behind, "its log is still empty")

	s.pursue()
	s.until(t, nil, func() bool { return !n.g.Status().Rebuilding })
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = n.g.AdoptArchives(cancelled)
	require.ErrorIs(t, err, context.Canceled)
	for range 2 { // the second call finds nothing to do
		behind, err = n.g.AdoptArchives(t.Context())
		require.NoError(t, err)
		require.False(t, behind)
	}
	have, _ := n.g.log.Archived()
	require.Equal(t, want, have)
	_, err = n.mem.CrashClean().Stat(AsideDir(simGroup))
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestStopCancelsACopyIntoTheArchiveAndWaitsForIt(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		g, result := c.node(3).group(0), make(chan error, 1)
		go func() {
			_ = g.archive.run(t.Context(), func(ctx context.Context) error { // it returns nil
				<-ctx.Done()
				<-time.After(time.Second) // its last write
				_, err := g.log.ReadFrame(1, nil)
				result <- err
				return nil
			})
		}()
		synctest.Wait()
		require.NoError(t, g.Stop())
		require.NoError(t, answer(t, result), "the log was still open")
		require.ErrorIs(t, g.archive.run(t.Context(), func(context.Context) error { return nil }), storage.ErrClosed)
	})
}
