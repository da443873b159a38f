package replica

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// startAfter stops a node's replica, changes its files and starts it again. It returns the replica's status.
func (n *simNode) startAfter(change func()) Status {
	n.stopReplica()
	n.damaged = true
	change()
	n.startReplica()
	return n.g.Status()
}

func (n *simNode) removeManifests() {
	must(n.mem.RemoveAll("p/MANIFEST"))
	must(n.mem.RemoveAll("p/MANIFEST.prev"))
}

func TestOnlyTheOnlyVoterStartsWithoutAManifest(t *testing.T) {
	for size, stopped := range map[int]bool{1: false, 3: true} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			s, h := ledGroup(t, size)
			s.commit(h, 1)
			status := h.n.startAfter(h.n.removeManifests)
			require.Equal(t, stopped, status.Stopped, status.Err)
			require.Equal(t, stopped, strings.Contains(h.n.durableState().Lost, "MANIFEST"))
		})
	}
}

func TestAReplicaThatLostTheCheckpointOfRemovedFramesDoesNotStart(t *testing.T) {
	for name, trimmed := range map[string]bool{"trimmed": true, "whole": false} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			if trimmed {
				s.trimAll(h)
			}
			status := h.n.startAfter(func() { h.n.damageCheckpoints(t) })
			require.Equal(t, trimmed, status.Stopped, status.Err)
			require.Equal(t, trimmed, h.n.durableState().Lost == errCheckpoint.Error())
		})
	}
}

func TestAReplicaStartsAgainOnceItsDirectoryIsBack(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	status := n.startAfter(func() { must(n.mem.Rename("p", "elsewhere")) })
	require.ErrorContains(t, status.Err, "its directory is missing")
	require.NoError(t, n.startAfter(func() { must(n.mem.Rename("elsewhere", "p")) }).Err)
}

func TestOnlyARepeatedReadErrorAtTheStartIsDamageAndItIsNotSaved(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.commit(h, 1)
	n := s.nodes[1]
	startWith := func(failures int) error {
		n.damaged = true
		n.diskFault = func(op vfs.Op) error {
			if op.Name != simSegment || op.Kind != vfs.OpRead || failures == 0 {
				return nil
			}
			failures--
			return &diskwatch.ReadError{Err: syscall.EIO}
		}
		n.powerCut()
		require.Zero(t, failures)
		return n.g.Status().Err
	}
	require.NoError(t, startWith(1))
	require.ErrorIs(t, startWith(2), ErrDamaged)
	require.NoError(t, startWith(0))
}

func TestAReplicaWithoutOneOfItsSegmentsTakesNoPart(t *testing.T) {
	s, h := ledGroup(t, 3)
	for range 3 {
		h.publish(3000)
	}
	s.drain(nil)
	n := s.nodes[1]
	status := n.startAfter(func() { must(n.mem.Remove(simSegment)) })
	require.ErrorIs(t, status.Err, ErrDamaged)
	require.True(t, status.Stopped)
	require.Empty(t, n.takeSent())
}

func TestAReplicaWhoseLogWasNotOpenedAnswersEveryCall(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	n.startAfter(n.removeManifests)
	g := n.g
	require.Nil(t, g.Log())
	require.Equal(t, []*Group{g}, n.node.Unhealthy())
	require.Zero(t, g.First())
	require.False(t, g.MayLackArchive())
	require.False(t, g.Lacks(Wanted{Offset: 1}))
	require.Empty(t, n.scrub(t.Context(), storage.End{}))
	_, err := g.ArchiveLack(t.Context(), 1)
	require.ErrorIs(t, err, ErrDamaged)
	_, err = g.CheckpointSums()
	require.ErrorIs(t, err, ErrDamaged)
	_, err = g.Digest(1, 1)
	require.Error(t, err)
	_, err = s.nodes[2].g.ArchiveLack(t.Context(), n.id)
	require.ErrorIs(t, err, protocol.NotLeader, "it serves no files")

	n.stopReplica()
	require.Empty(t, n.node.Unhealthy())
}

func TestAStartThatFailsLeavesNoLogOpenAndCanBeRepeated(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[1]
	n.fail(vfs.OpWritev, stateDir, syscall.ENOSPC)
	cfg := GroupConfig{ID: simGroup, Dir: "p", Self: 20}
	_, err := n.node.Start(cfg)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Nil(t, n.node.Group(simGroup))
	n.diskFault = nil
	g, err := n.node.Start(cfg)
	require.NoError(t, err)
	require.Equal(t, simGroup, g.ID())
}

func TestAReplicaStartsInTheTermOfItsLastFrameWithoutItsEarlierVote(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	term := n.g.state.Term
	n.startAfter(func() {
		earlier, _ := n.node.state.load(simGroup)
		earlier.Term, earlier.Vote = term-1, 13
		_, err := n.node.state.save(earlier, nil)
		require.NoError(t, err)
	})
	require.Equal(t, term, n.g.Status().Term)
	require.Zero(t, n.g.state.Vote)
}

func TestOnlyCorruptionThatRecoveryFindsIsSavedAsDamage(t *testing.T) {
	for err, damaged := range map[error]bool{&storage.CorruptError{Err: errInjected}: true, syscall.EACCES: false} {
		t.Run(err.Error(), func(t *testing.T) {
			s, _ := ledGroup(t, 3)
			n := s.nodes[1]
			cfg := n.g.cfg
			n.stopReplica()
			n.fail(vfs.OpReadDir, "p", err)
			_, failure := n.node.Start(cfg)
			require.Equal(t, damaged, failure == nil, failure)
			require.Equal(t, damaged, n.durableState().Lost != "")
		})
	}
}
