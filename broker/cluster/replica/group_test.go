package replica

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage"
)

func TestStoringATermOrAFrameCountsAsProgress(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		follower := s.nodes[1].node
		s.goQuiet()
		require.True(t, follower.TakeProgress())
		s.pass(quietTicks, nil)
		require.False(t, follower.TakeProgress())
		h.publish(10)
		s.drain(nil)
		require.True(t, follower.TakeProgress())
	})
}

func TestFailedWritesThatNobodyWaitsForAreReportedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*simHost)
		write   func(*Group)
	}{
		"the record after a sealed segment": {func(h *simHost) { must(h.log.Seal()) }, (*Group).announceBoundary},
		"the commit index":                  {func(*simHost) {}, (*Group).saveCommitIndex},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 1, func(s *sim) {
				h := s.serving(1, nil)
				h.publish(10)
				s.drain(nil)
				c.prepare(h)
				reports := h.n.reports()
				h.life.full, h.life.sick = true, true
				c.write(h.life.g)
				c.write(h.life.g)
				require.Len(t, *reports, 1)
				require.ErrorIs(t, (*reports)[0], syscall.ENOSPC)
			})
		})
	}
}

func TestABrokenInvariantOfRaftStopsOneReplicaForGood(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		c.node(3).group(0).post(func() { raftLogger{}.Panicf("index %d is out of range", 7) })
		synctest.Wait()
		require.True(t, c.node(3).group(0).Status().Stopped)
		n := c.start(3, c.stop(3))
		require.ErrorIs(t, n.group(0).Status().Err, ErrDamaged)
		require.ErrorContains(t, n.group(0).Status().Err, "index 7 is out of range")
		require.NoError(t, n.group(1).Status().Err)
	})
}

// A restart would not bring a file back, so that replica has to be rebuilt.
func TestAFailedLogStopsItsReplicaAndIsDamageOnlyIfAFileIsMissing(t *testing.T) {
	for failure, damaged := range map[error]bool{syscall.ENOENT: true, syscall.EIO: false} {
		withCluster(t, 1, func(t *testing.T, c *testCluster) {
			n := c.node(3)
			g := n.group(0)
			n.fail.Store(&failure)
			publish(t, c.node(1).writer(0), 10)
			pass(time.Second)
			require.True(t, g.Status().Stopped, failure)
			require.Equal(t, damaged, errors.Is(g.Status().Err, ErrDamaged), failure)
			require.ErrorIs(t, g.Stop(), storage.ErrFailed)
		})
	}
}

func TestCallsOfAStoppedGroupFail(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		g := c.node(3).group(0)
		require.NoError(t, g.Stop())
		require.ErrorIs(t, g.Transfer(context.Background(), 1), storage.ErrClosed)
		require.Nil(t, g.View())
	})
}
