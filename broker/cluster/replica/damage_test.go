package replica

import (
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// unreadableDisk gives a node an observer that has seen reads of its first segment fail. It returns what ends that.
func (n *simNode) unreadableDisk(t *testing.T) (repair func()) {
	mem := vfs.NewMem() // the replica's own files stay readable
	require.NoError(t, errors.Join(vfs.MakeDir(mem, "p"), sealed.WriteFile(mem, simSegment)))
	var disk *diskwatch.Disk
	synctest.Test(t, func(t *testing.T) {
		disk = diskwatch.New(vfs.Fault(mem, func(op vfs.Op) error {
			if op.Kind == vfs.OpOpen {
				return syscall.EIO
			}
			return nil
		}))
		defer disk.Start(slog.New(slog.DiscardHandler))()
		_, err := disk.Open(simSegment)
		require.Error(t, err)
		pass(5 * time.Second) // it repeats the read
	})
	require.Error(t, disk.Unreadable("p"))
	n.node.cfg.Disk = disk
	n.node.watchUnreadable()
	return func() {
		require.NoError(t, disk.Remove(simSegment))
		n.node.watchUnreadable()
	}
}

func TestALeaderTreatsAFailedReadAccordingToItsCause(t *testing.T) {
	for name, c := range map[string]struct {
		err               error
		reported, damaged bool
	}{
		"a removed frame":     {err: storage.ErrNoFrame},
		"too many open files": {err: syscall.EMFILE, reported: true},
		"one failed read":     {err: &diskwatch.ReadError{Err: syscall.EIO}, reported: true},
		"a missing file":      {err: fs.ErrNotExist, reported: true, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			reports := h.n.reports()
			h.w.ReadFailed(c.err)
			s.drain(nil)
			require.Equal(t, c.reported, len(*reports) == 1)
			require.Equal(t, c.damaged, errors.Is(h.life.g.Status().Err, ErrDamaged))
			require.Equal(t, c.damaged, s.leader() != h.n)
		})
	}
}

func TestALeaderHandsOverAsSoonAsItsHostReadsACorruptFrame(t *testing.T) {
	s, h := ledGroup(t, 3)
	last := s.commit(h, 2)
	reports := h.n.reports()
	h.n.damageFrames(t, last-1)
	_, err := h.log.ReadFrame(last-1, nil)
	h.w.ReadFailed(err)
	s.drain(nil)
	require.NotSame(t, h.n, s.leader())
	require.ErrorIs(t, h.life.g.Status().Err, ErrDamaged)
	h.n.do(h.life.g.checkDamage)
	require.Len(t, *reports, 1)
}

func TestAFailedReadOfAnEarlierTermIsIgnored(t *testing.T) {
	s, h := ledGroup(t, 3)
	old := h.w
	s.serving(2, nil)
	s.serving(1, nil)
	old.ReadFailed(fs.ErrNotExist)
	s.drain(nil)
	require.NoError(t, h.life.g.Status().Err)
}

func TestALeaderThatCannotReadWhatAFollowerLacksIsDamaged(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.isolate(3)
	s.commit(h, 1)
	h.n.fail(vfs.OpRead, "p/", syscall.EIO)
	clear(s.cut)
	s.pass(1, nil)
	require.ErrorIs(t, h.life.g.Status().Err, ErrDamaged)
}

func TestADamagedLeaderPrefersASoundSuccessor(t *testing.T) {
	for name, c := range map[string]struct {
		damaged   []meta.NodeID
		successor meta.NodeID
	}{
		"the second is damaged": {[]meta.NodeID{2}, 3},
		"the third is damaged":  {[]meta.NodeID{3}, 2},
		"all are damaged":       {[]meta.NodeID{2, 3}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			h.life.node.cfg.Damaged = func(node meta.NodeID, _ meta.PartitionID) bool { return slices.Contains(c.damaged, node) }
			h.life.g.MarkDamaged(errInjected)
			s.drain(nil)
			require.Equal(t, c.successor, s.leader().id)
		})
	}
}

func TestADamagedLeaderThatIsElectedAgainHandsOverAfterAPause(t *testing.T) {
	s, h := ledGroup(t, 3)
	h.life.g.MarkDamaged(errInjected)
	s.drain(nil)
	s.serving(1, nil)
	h.n.do(h.life.g.checkDamage)
	s.drain(nil)
	require.Same(t, h.n, s.leader())
	s.until(t, nil, func() bool { return s.leader() != h.n })
	require.ErrorIs(t, h.life.g.Status().Err, errInjected, "the log does not record this damage, yet it stays")
}

func TestTheOnlyVoterReportsItsFirstDamageAndKeepsServing(t *testing.T) {
	s, h := ledGroup(t, 1)
	g, reports := h.life.g, h.n.reports()
	g.MarkDamaged(&diskwatch.ReadError{Err: syscall.EIO})
	s.drain(nil)
	require.NoError(t, g.Status().Err, "the disk keeps track of failed reads")
	g.MarkDamaged(errInjected)
	g.MarkDamaged(fs.ErrNotExist)
	s.drain(nil)
	require.ErrorIs(t, g.Status().Err, errInjected)
	require.Len(t, *reports, 1)
	require.True(t, g.Status().Serving)
}

func TestTicksNoticeTheDamageThatAReaderOfAFollowerHasMet(t *testing.T) {
	for name, quiet := range map[string]bool{"awake": false, "quiet": true} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			last, n := s.commit(h, 2), s.nodes[1]
			s.goQuiet()
			n.damageFrames(t, last-1)
			_, err := n.g.log.ReadFrame(last-1, nil)
			require.Error(t, err)
			s.until(t, nil, func() bool {
				if !quiet {
					h.publish(1)
					s.drain(nil)
				}
				return n.g.Status().Err != nil
			})
		})
	}
}

func TestAReplicaIsDamagedWhileItsDiskCannotReadASegment(t *testing.T) {
	s, h := ledGroup(t, 3)
	repair := h.n.unreadableDisk(t)
	s.drain(nil)
	require.ErrorIs(t, h.life.g.Status().Err, ErrDamaged)
	require.ErrorIs(t, h.life.g.Status().Err, syscall.EIO)
	require.NotSame(t, h.n, s.leader())
	h.life.node.watchUnreadable()
	require.False(t, h.n.run(), "nothing has changed")

	repair()
	s.drain(nil)
	require.NoError(t, h.life.g.Status().Err)
	require.Empty(t, h.life.node.Unhealthy())
}

func TestALeaderWithAnUnreadableSegmentStaysIfNoSuccessorIsSound(t *testing.T) {
	s, h := ledGroup(t, 3)
	h.life.node.cfg.Damaged = func(meta.NodeID, meta.PartitionID) bool { return true }
	h.n.unreadableDisk(t)
	s.drain(nil)
	require.Same(t, h.n, s.leader())
}

func TestAReplicaWithAnUnreadableSegmentLetsTheOthersCampaignFirst(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.commit(h, 1)
	s.nodes[1].unreadableDisk(t)
	s.isolate(1)
	s.until(t, nil, func() bool { return s.leader() != nil && s.leader().id != 1 })
	require.Same(t, s.nodes[2], s.leader())
}

func TestALeaderThatCannotRestoreItsStateIsDamagedOnlyIfItsFilesAre(t *testing.T) {
	for err, damaged := range map[error]bool{errInjected: false, clusterapi.ErrCheckpoint: true, &storage.CorruptError{Err: errInjected}: true} {
		t.Run(err.Error(), func(t *testing.T) {
			s, _ := ledGroup(t, 3)
			n := s.nodes[1]
			n.leadFault = err
			reports := n.reports()
			s.transferTo(n)
			s.drain(nil)
			status := n.g.Status()
			require.Equal(t, damaged, errors.Is(status.Err, ErrDamaged))
			require.False(t, status.Stopped, "it keeps its vote")
			require.NotEqual(t, Leader, status.Role)
			require.ErrorIs(t, errors.Join(*reports...), err)
			require.Greater(t, n.g.timing.passiveUntil, n.node.now.Load(), "the others campaign first")
		})
	}
}
