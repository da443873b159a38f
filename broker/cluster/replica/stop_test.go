package replica

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTryStopGivesUpWhileAReadBlocksTheStop(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		n, read := c.node(3), make(chan struct{})
		require.True(t, n.group(1).TryStop())
		require.Nil(t, n.group(1))

		g := n.group(0)
		g.post(func() { <-read })
		stopped := []bool{g.TryStop(), g.TryStop()}
		close(read)
		synctest.Wait()
		require.Equal(t, []bool{false, false}, stopped)
		require.True(t, g.TryStop())
	})
}

func TestAClosedNodeStartsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		n, err := Open(Config{Store: openStoreOn(t, mem), Self: 1, Transport: new(simHost)})
		require.NoError(t, err)
		require.NoError(t, n.MarkLost(simGroup, 11, "its disk was rolled back"))
		require.NoError(t, n.Close())
		require.ErrorIs(t, n.Close(), storage.ErrClosed)
		_, err = n.Start(GroupConfig{ID: simGroup, Dir: "p", Self: 11})
		require.ErrorIs(t, err, storage.ErrClosed)
		require.Empty(t, n.Groups())
		require.Empty(t, n.Unhealthy())
	})
}

func TestRemoveStopsAReplicaAndDeletesTheCopiesThatItReplaced(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n, aside := c.node(3), AsideDir(partition(0))
		require.NoError(t, vfs.MakeDir(n.mem, aside+"/3"))
		require.NoError(t, n.Remove(partition(0), "p0"))
		require.Nil(t, n.group(0))
		require.Zero(t, n.StoredID(partition(0)))
		_, err := n.mem.Stat(aside)
		require.ErrorIs(t, err, fs.ErrNotExist)

		records := n.state.log.Written()
		require.NoError(t, n.Remove(partition(0), "p0"))
		require.Equal(t, records, n.state.log.Written(), "repeating it writes nothing")
	})
}

func TestAbandonSavesWhyAReplicaLeft(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		n := c.node(3)
		n.group(1).MarkDamaged(errInjected)
		for i := range c.groups {
			require.NoError(t, n.group(i).Abandon(t.Context()))
			require.NoError(t, n.group(i).Abandon(t.Context()))
			synctest.Wait()
			require.True(t, n.group(i).Status().Stopped)
		}
		image := n.mem.CrashClean()
		c.stop(3)
		n = c.start(3, image)
		require.EqualError(t, n.group(0).Status().Err, "the replica is damaged: it was replaced")
		require.EqualError(t, n.group(1).Status().Err, "the replica is damaged: injected failure")
	})
}

func TestAbandonFailsIfNothingWasSaved(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		c.node(3).Suspend("its disk was rolled back")
		synctest.Wait()
		require.ErrorContains(t, c.node(3).group(0).Abandon(t.Context()), "cannot save")
	})
}

func TestCallsThatWaitEndWithTheirContextOrTheirLeader(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		g, w := c.node(1).group(0), c.node(1).writer(0)
		require.NoError(t, g.Transfer(t.Context(), 1), "it leads already")
		withAbsent := append(slices.Clone(threeMembers), meta.Replica{ID: 14, Node: 4})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, g.Reconfigure(ctx, withAbsent, nil), context.DeadlineExceeded)

		result := make(chan error, 1)
		go func() { result <- g.Reconfigure(t.Context(), withAbsent, nil) }()
		c.node(1).mute.Store(true)
		_, err := w.Append(messageEntry("k", nil), true)
		require.NoError(t, err)
		require.ErrorIs(t, w.Barrier(ctx), context.DeadlineExceeded)
		synctest.Wait()
		require.NoError(t, g.Stop())
		synctest.Wait()
		require.Error(t, answer(t, result))
		require.ErrorIs(t, w.Barrier(t.Context()), clusterapi.ErrDeposed)
	})
}

func TestAStoppedReplicaReleasesTheMessagesThatCameLast(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	n.g.signal(eventStop)
	n.do(func() { n.node.Receive(1, headOf(kindAppend), []byte("frames")) })
	require.True(t, n.g.finished)
	require.Zero(t, n.node.inbox.used)
	require.False(t, n.g.post(func() {}))
	n.g.poll()
	require.False(t, n.run())
}

// A job can copy files for hours.
func TestWhateverEndsAFollowersPartCancelsItsJob(t *testing.T) {
	for name, end := range map[string]func(*simNode){
		"stop":     func(n *simNode) { n.g.signal(eventStop) },
		"failure":  func(n *simNode) { n.do(func() { n.g.fail(errInjected) }) },
		"suspend":  func(n *simNode) { n.node.Suspend("its disk was rolled back") },
		"takeover": func(n *simNode) { n.g.takeOver(n.g.state.Term) },
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := ledGroup(t, 3)
			n, cancelled := s.nodes[1], false
			n.damaged, n.g.job = true, func() { cancelled = true }
			end(n)
			if n.g.lead == nil {
				n.run()
				require.Nil(t, n.g.raft)
				require.Zero(t, n.g.Status().Leader)
			}
			require.True(t, cancelled)
		})
	}
}

func TestAFailureAsksForARestartOnlyIfThatCanHelp(t *testing.T) {
	for err, restart := range map[error]bool{errInjected: true, storage.ErrFailed: true, ErrDamaged: false, storage.ErrNoSpace: false, syscall.ENOSPC: false} {
		t.Run(err.Error(), func(t *testing.T) {
			s, h := ledGroup(t, 3)
			n := h.n
			n.damaged = true
			reports, failures := n.reports(), n.failures()
			n.do(func() { n.g.fail(err) })
			s.drain(nil)
			require.ErrorIs(t, n.g.Status().Err, err)
			require.Len(t, *reports, 1)
			require.Equal(t, restart, len(*failures) == 1)
			require.Nil(t, h.w, "its host has resigned")
			require.Nil(t, n.g.raft)
			require.NotNil(t, s.leader(), "the others were told")
			require.Equal(t, err == storage.ErrFailed || err == storage.ErrNoSpace, n.node.Unfit(1) == FailingDisk)
		})
	}
}

func TestALogThatCannotBeClosedAsksForARestart(t *testing.T) {
	_, h := ledGroup(t, 1)
	h.n.fail(vfs.OpSync, "p/", syscall.EIO)
	h.publish(10)
	h.n.flushLog()
	h.n.run()
	failures := h.n.failures()
	h.n.stopReplica()
	require.ErrorIs(t, errors.Join(*failures...), storage.ErrFailed)
}

func TestAPanicOfAnotherOriginThanRaftIsNotHidden(t *testing.T) {
	require.PanicsWithValue(t, "bug", func() { new(Group).guard(func() { panic("bug") }) })
}
