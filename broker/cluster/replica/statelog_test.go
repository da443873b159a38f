package replica

import (
	"errors"
	"path"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// savedStates returns a disk whose state log has three records, and their positions in its segment.
func savedStates(t *testing.T) (*vfs.Mem, []int64) {
	mem := vfs.NewMem()
	s, err := openStateLog(openStoreOn(t, mem))
	require.NoError(t, err)
	var positions []int64
	for topic := range uint64(3) {
		size, _ := s.log.Size()
		positions = append(positions, size)
		_, err := s.save(savedState{Topic: topic + 1, Self: 1, Term: 5, Vote: 2}, nil)
		require.NoError(t, errors.Join(err, s.sync()))
	}
	require.NoError(t, s.close())
	return mem.CrashClean(), positions
}

const stateSegment = stateDir + "/00000000000000000000-0.wal"

func TestAStateLogThatLostAnyRecordIsReportedAndSetAside(t *testing.T) {
	for record := range 3 {
		mem, positions := savedStates(t)
		overwrite(t, mem, stateSegment, positions[record]+protocol.HeaderSize+8)
		var reports []error
		s, err := recoverStateLog(openStoreOn(t, mem), func(err error) { reports = append(reports, err) })
		require.NoError(t, err)
		require.Empty(t, s.states, "record %d", record)
		require.ErrorIs(t, errors.Join(reports...), errStateDamaged)
		require.NoError(t, s.close())
	}
}

func TestAStateLogWithARecordThatIsNoStateIsDamaged(t *testing.T) {
	store := openStoreOn(t, vfs.NewMem())
	s, err := openStateLog(store)
	require.NoError(t, err)
	_, err = s.log.AppendMixed(control(protocol.ControlConf, []byte("{")), true)
	require.NoError(t, errors.Join(err, s.close()))
	_, err = openStateLog(store)
	require.ErrorIs(t, err, errStateDamaged)
}

func TestANodeDoesNotStartIfItMayNotOrCannotSetItsStateLogAside(t *testing.T) {
	for want, prepare := range map[string]func(*vfs.Mem) vfs.FS{
		"free some space": func(mem *vfs.Mem) vfs.FS {
			mem.SetSpace(1<<20, 1<<40)
			return mem
		},
		errInjected.Error(): func(mem *vfs.Mem) vfs.FS {
			return vfs.Fault(mem, func(op vfs.Op) error {
				if op.Kind == vfs.OpRename && op.Name == stateDir {
					return errInjected
				}
				return nil
			})
		},
	} {
		mem, positions := savedStates(t)
		overwrite(t, mem, stateSegment, positions[1]+protocol.HeaderSize+8)
		_, err := Open(Config{Store: openStoreOn(t, prepare(mem))})
		require.ErrorContains(t, err, want)
		_, err = mem.Stat(stateSegment)
		require.NoError(t, err)
	}
}

func TestOneFailedReadOfTheStateLogDoesNotFailTheStart(t *testing.T) {
	mem, _ := savedStates(t)
	var failed atomic.Bool
	s, err := recoverStateLog(openStoreOn(t, vfs.Fault(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && op.Name == stateSegment && !failed.Swap(true) {
			return syscall.EIO
		}
		return nil
	})), nil)
	require.NoError(t, err)
	require.True(t, failed.Load())
	require.Len(t, s.states, 3)
	require.NoError(t, s.close())
}

func TestAStateLogThatFailsAsksForARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken, asked atomic.Bool
		store := openStoreOn(t, vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && path.Dir(op.Name) == stateDir && broken.Load() {
				return syscall.EIO
			}
			return nil
		}))
		n, err := newNode(Config{Store: store, OnFail: func(error) { asked.Store(true) }})
		require.NoError(t, err)
		require.NoError(t, errors.Join(n.MarkLost(simGroup, 11, "first"), n.Flush()))
		broken.Store(true)
		require.Error(t, errors.Join(n.MarkLost(simGroup, 11, "second"), n.Flush()))
		synctest.Wait()
		require.Error(t, n.state.close())
		require.True(t, asked.Load())
	})
}

func TestAGroupRunsWhenItsStateIsDurableAndOnlyThen(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	require.NoError(t, n.g.save(n.g.state))
	n.node.state.flushed(storage.End{})
	require.False(t, n.run())
	n.flushState()
	require.True(t, n.run())
	n.flushState()
	require.False(t, n.run())
}

func TestACommitIsApplicableOnlyOnceItsIndexIsSaved(t *testing.T) {
	var told []uint64
	s, h := ledGroup(t, 1, func(cfg *GroupConfig) { cfg.OnCommit = func(index uint64) { told = append(told, index) } })
	g, before := h.life.g, h.life.g.last
	h.publish(10)
	h.n.run()
	h.n.flushLog()
	s.exchange()
	require.Equal(t, before+1, g.Status().Commit)
	require.Equal(t, before, g.Applicable())
	s.drain(nil)
	require.Equal(t, []uint64{before, before + 1}, told)
	h.n.powerCut()
	require.Equal(t, before+1, h.n.g.Applicable())
}

func TestNoAcknowledgementWaitsForTheSavedCommitIndex(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.commit(h, 1)
	n := s.nodes[1]
	n.do(n.g.saveCommitIndex)
	h.publish(10)
	s.exchange()
	n.flushLog()
	require.True(t, slices.ContainsFunc(s.exchange(), func(m message) bool { return m.kind == kindAppendReply && m.from == 12 }))
}
