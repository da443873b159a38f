package replica

import (
	"errors"
	"io/fs"
	"path"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAReplicaIsRebuiltOnlySoOftenInADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := ledGroup(t, 3)
		n, began := s.nodes[2], time.Now()
		rebuild := func() time.Time {
			s.replace(n, n.replica+1)
			pass(time.Minute) // an hour would wake the goroutines of the stores
			return n.g.Status().NextRebuild
		}
		for range MaxRebuilds - 1 {
			require.Zero(t, rebuild())
		}
		require.WithinDuration(t, began.Add(RebuildWindow), rebuild(), 0)
		require.WithinDuration(t, began.Add(time.Minute+RebuildWindow), rebuild(), 0)

		n.startAfter(func() { require.NoError(t, n.node.MarkLost(simGroup, 0, "its disk was rolled back")) })
		require.True(t, n.g.Status().Stopped)
		require.Zero(t, n.g.Status().NextRebuild, "the disk is not the cause")
	})
}

func TestRebuildsOfAnEarlierDayDoNotCount(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	n.stopReplica()
	g := &Group{n: n.node, cfg: GroupConfig{ID: simGroup, Dir: "p", Self: 14}}
	next, err := g.replaceStored(savedState{Self: 13, Rebuilds: make([]int64, MaxRebuilds)})
	require.NoError(t, err)
	require.Len(t, next.Rebuilds, 1)
}

func TestARebuildEndsOnceTheReplacedCopyIsRemoved(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.commit(h, 1)
	n, rebuilt := s.nodes[2], 0
	n.node.cfg.OnRebuilt = func(meta.PartitionID) { rebuilt++ }
	reports := n.reports()
	s.replace(n, 14)
	require.Equal(t, []*Group{n.g}, n.node.Unhealthy())
	n.fail(vfs.OpRemoveAll, asideRoot, syscall.EACCES)
	s.pursue()
	s.until(t, nil, func() bool { return len(*reports) > 0 })
	require.ErrorIs(t, (*reports)[0], syscall.EACCES)
	n.diskFault = nil
	s.pass(electionTicks, nil)
	require.True(t, n.g.Status().Rebuilding, "it does not try again at once")
	require.Zero(t, rebuilt)

	s.until(t, nil, func() bool { return rebuilt > 0 })
	_, err := n.mem.Stat(AsideDir(simGroup))
	require.ErrorIs(t, err, fs.ErrNotExist)
	n.restartReplica()
	require.False(t, n.g.Status().Rebuilding)
	require.Equal(t, 1, rebuilt)
}

func TestOfAReplacedCopyOnlyTheArchiveIsKept(t *testing.T) {
	mem, root := vfs.NewMem(), AsideDir(simGroup)
	require.NoError(t, removeAside(mem, simGroup), "nothing was set aside")
	for _, name := range []string{"1/MANIFEST", "2/MANIFEST", "2/ARCHIVE", "2/archive/segment"} {
		name = path.Join(root, name)
		require.NoError(t, errors.Join(mem.MkdirAll(path.Dir(name)), sealed.WriteFile(mem, name)))
	}
	require.NoError(t, removeAside(mem, simGroup))
	for name, kept := range map[string]bool{"1": false, "2/MANIFEST": false, "2/ARCHIVE": true, "2/archive/segment": true} {
		_, err := mem.Stat(path.Join(root, name))
		require.Equal(t, kept, err == nil, name)
	}
}
