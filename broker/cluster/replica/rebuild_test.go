package replica

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

const firstSegment = "p0/00000000000000000000-0.wal"

func overwrite(t *testing.T, mem *vfs.Mem, name string, pos int64) {
	t.Helper()
	f, err := mem.OpenWrite(name)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("damage"), pos)
	require.NoError(t, errors.Join(err, f.Close()))
}

func TestFollowersDamageIsFoundByTheChecks(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		_, err := c.node(1).writer(0).AppendMixed(control(protocol.ControlNoop, make([]byte, 500)), true)
		require.NoError(t, err)
		publish(t, c.node(1).writer(0), 10)
		pass(3 * time.Second)
		overwrite(t, c.node(2).mem, firstSegment, 300) // in the control record, which no reader of messages verifies
		require.NoError(t, c.node(3).mem.Remove(firstSegment))
		for _, n := range c.nodes {
			n.group(0).CheckFiles()
			n.group(0).Scrub(context.Background(), storage.End{}, 1<<20, func(storage.End, int) {})
		}
		synctest.Wait()
		require.Empty(t, c.node(1).Unhealthy())
		for _, n := range c.nodes[1:] {
			require.ErrorIs(t, n.group(0).Status().Err, ErrDamaged)
			require.False(t, n.group(0).Status().Stopped)
			require.Len(t, n.Unhealthy(), 1)
		}
	})
}

func TestOneFailedReadDoesNotSetTheStateLogAside(t *testing.T) {
	mem := vfs.NewMem()
	open := func(disk vfs.FS, use func(*stateLog)) error {
		store, err := storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return 1 }})
		require.NoError(t, err)
		s, err := recoverStateLog(store, nil)
		if err == nil {
			use(s)
			err = s.close()
		}
		return errors.Join(err, store.Close())
	}
	require.NoError(t, open(mem, func(s *stateLog) {
		_, err := s.save(savedState{Topic: 1, Self: 1, Term: 5, Vote: 2}, nil)
		require.NoError(t, errors.Join(err, s.sync()))
	}))
	for kind, failure := range map[vfs.OpKind]error{vfs.OpOpenWrite: syscall.EMFILE, vfs.OpRead: syscall.EIO} {
		for nth := int64(1); ; nth++ {
			var seen atomic.Int64
			disk := mem.CrashClean()
			_ = open(vfs.Fault(disk, func(op vfs.Op) error { // the start may fail
				if op.Kind == kind && strings.HasPrefix(op.Name, stateDir+"/") && seen.Add(1) == nth {
					return failure
				}
				return nil
			}), func(*stateLog) {})
			require.NoError(t, open(disk, func(s *stateLog) { require.Len(t, s.states, 1, "after %v number %d failed", kind, nth) }))
			if seen.Load() < nth {
				break
			}
		}
	}
}

func TestOnlyARepeatedReadErrorIsDamage(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		g := c.node(2).group(0)
		for _, failures := range []int{1, 2} {
			left := failures
			g.examine(func() error {
				if left--; left >= 0 {
					return syscall.EIO
				}
				return nil
			})
			synctest.Wait()
			require.Equal(t, failures == 2, errors.Is(g.Status().Err, ErrDamaged))
		}
	})
}

func TestDamagedStateLogIsSetAside(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		mem := c.stop(3)
		overwrite(t, mem, stateDir+"/00000000000000000000-0.wal", protocol.HeaderSize+8)
		require.ErrorIs(t, c.start(3, mem).group(0).Status().Err, ErrVotesLost)
		require.ErrorIs(t, c.start(3, c.stop(3)).group(0).Status().Err, ErrVotesLost, "also after a restart")
		for _, name := range []string{firstSegment, "damaged/meta/raft/MANIFEST"} {
			_, err := mem.Stat(name)
			require.NoError(t, err)
		}
	})
}

func TestJoinerWithoutRaftStateKeepsItsLog(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		mem := c.stop(3)
		require.NoError(t, mem.RemoveAll(stateDir))
		c.groups = 0
		n := c.start(3, mem)
		cfg := n.config(0)
		cfg.Members = nil
		g, err := n.Start(cfg)
		require.NoError(t, err)
		require.ErrorIs(t, g.Status().Err, ErrVotesLost)
		_, err = mem.Stat(firstSegment)
		require.NoError(t, err)
	})
}

func TestReplacedCopyIsKeptUntilItsSuccessorHasCaughtUp(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		publish(t, c.node(1).writer(0), 10)
		pass(time.Second)
		n, aside := c.node(3), AsideDir(partition(0))+"/13"
		require.NoError(t, errors.Join(n.group(0).Stop(), n.mem.MkdirAll("p0/archive")))
		cfg := n.config(0)
		cfg.Self, cfg.Members = 14, nil
		_, err := n.Start(cfg)
		require.NoError(t, err)
		pass(5 * time.Second)
		require.True(t, n.group(0).Status().Rebuilding)
		_, err = n.mem.Stat(aside + "/MANIFEST")
		require.NoError(t, err)

		require.NoError(t, c.node(1).group(0).Reconfigure(context.Background(), append(threeMembers[:2:2], meta.Replica{ID: 14, Node: 3}), nil))
		pass(time.Second)
		require.Empty(t, n.Unhealthy())
		left, err := n.mem.ReadDir(aside)
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, "archive", left[0].Name)
	})
}
