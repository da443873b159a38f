package replica

import (
	"encoding/json"
	"errors"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAFollowerWhoseWriteIsRefusedAcknowledgesNothingAndRecovers(t *testing.T) {
	s, h := ledGroup(t, 2)
	n := s.nodes[1]
	reports := n.reports()
	n.fail(vfs.OpWritev, "p/", syscall.ENOSPC)
	h.publish(10)
	s.pass(electionTicks, nil)
	require.Zero(t, h.log.Visible().Offset)
	require.Len(t, *reports, 1)
	require.ErrorIs(t, (*reports)[0], syscall.ENOSPC)
	require.Equal(t, FailingDisk, n.node.Unfit(2))
	s.until(t, nil, func() bool { return len(*reports) == 2 })

	n.diskFault = nil
	s.until(t, nil, func() bool { return n.g.log.Visible().Offset == 1 })
}

func TestAFollowerThatCannotRemoveAConflictingFrameDoesNotAcknowledgeItsReplacement(t *testing.T) {
	s, old := ledGroup(t, 3)
	s.isolate(1)
	old.publish(10)
	s.drain(nil)
	h := s.deposeUnnoticed(nil)
	s.commit(h, 1)
	old.n.fail(vfs.OpTruncate, "p/", syscall.EIO)
	clear(s.cut)
	s.pass(electionTicks, nil)
	require.LessOrEqual(t, h.life.g.Status().Members[0].Match, uint64(1))
	require.Zero(t, old.life.g.log.Visible().Offset)
}

func TestAFollowerDoesNotStoreAnInvalidMembership(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := s.nodes[1]
	reports, last := n.reports(), n.g.last
	h.append(control(protocol.ControlConf, []byte(`{"voters":[]}`)), true)
	s.exchange()
	require.Equal(t, last, n.g.log.Written().Index)
	require.ErrorContains(t, errors.Join(*reports...), "CONF record 2")
}

func TestAnInstalledSnapshotDropsWhatDependedOnTheOldLog(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := s.needSnapshot(h)
	g := n.g
	s.pass(1, func(_ *packet, m message) bool { return m.kind == kindSnapshot && g.files.staged != 0 })
	g.changes, g.files.mirrored = []membership{{Index: 2}}, g.files.announced
	g.gate(&pb.Message{})
	require.NoError(t, g.restore())
	require.Empty(t, g.changes)
	require.Empty(t, g.gated)
	require.Zero(t, g.files.mirrored, "the checkpoint has yet to be installed")
	require.Zero(t, g.files.staged)
	require.Zero(t, g.StagedBytes())
	require.Equal(t, []uint64{h.life.g.First(), h.life.g.First() - 1}, []uint64{g.first, g.last})
}

func TestASnapshotThatCannotBeInstalledIsNotAcknowledged(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := s.needSnapshot(h)
	s.pass(1, func(_ *packet, m message) bool { return m.kind == kindSnapshot && n.g.files.staged != 0 })
	n.fail(vfs.OpRename, "p/", syscall.EACCES)
	s.pass(2, nil)
	require.Zero(t, n.node.Stats().Snapshots)
	require.EqualValues(t, 1, h.life.g.Status().Members[2].Match)
}

func TestNoSnapshotIsCopiedBeforeItsMembershipIsSaved(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	members, err := json.Marshal(membership{Index: 50, Voters: threeMembers})
	require.NoError(t, err)
	n.fail(vfs.OpWritev, stateDir, syscall.ENOSPC)
	term := n.g.state.Term
	n.tell(message{kind: kindSnapshot, node: 1, from: 11, term: term, index: 100, logTerm: term}, members)
	require.Empty(t, n.jobs)
	require.True(t, n.g.Status().Stopped)
}

func TestANewLeaderForgetsTheSnapshotThatItHadStaged(t *testing.T) {
	s, _ := ledGroup(t, 3)
	g := s.nodes[1].g
	g.files.staged = 100
	s.serving(2, nil)
	s.serving(1, nil)
	s.goQuiet()
	require.Equal(t, g.files.announced, g.files.mirrored, "it copies the leader's files again")
}

func TestAFollowerRepeatsAMirrorThatItsCommitIndexHeldBack(t *testing.T) {
	s, h := ledGroup(t, 3)
	n, late := s.nodes[2], framesTo(3)
	h.publish(10)
	s.drain(late)
	h.catchUp()
	require.NoError(t, h.maintain())
	s.pass(electionTicks, late)
	index, _, err := n.g.log.LoadCheckpoint()
	require.NoError(t, err)
	require.Less(t, index, h.state.Index)
	s.goQuiet()
	index, _, err = n.g.log.LoadCheckpoint()
	require.NoError(t, err)
	require.Equal(t, h.state.Index, index)
}

func TestAFollowerIgnoresTheFilesAndTheOfferOfAnEarlierLeader(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	announced := n.g.files.announced
	n.tell(message{kind: kindHeartbeat, node: 1, from: 11, term: n.g.state.Term - 1, index: 7, count: 9, commit: 100}, nil)
	require.Equal(t, announced, n.g.files.announced)
	require.NoError(t, n.g.Status().Err, "nor does its commit index show a loss")
}

func TestAPreVoteOfItsLeaderEndsAFollowersLease(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	term := n.g.state.Term
	sent := n.tell(message{kind: kindPreVote, node: 1, from: 11, term: term + 1, logTerm: term, index: n.g.last}, nil)
	require.Equal(t, []kind{kindPreVoteReply}, sent)
	s.pass(2, func(*packet, message) bool { return true })
	require.Equal(t, Follower, n.g.Status().Role, "it does not compete")
}

func TestTheStatusSaysWhetherAMajorityIsReachable(t *testing.T) {
	s, _ := ledGroup(t, 3)
	g := s.nodes[2].g
	require.True(t, g.Status().Quorum)
	s.isolate(3)
	s.pass(1, nil)
	status := g.Status()
	require.False(t, status.Quorum)
	require.Equal(t, []Member{{Replica: threeMembers[0]}, {Replica: threeMembers[1]}, {Replica: threeMembers[2], Reachable: true}}, status.Members)
	status.Members[0].Match = 9
	require.Zero(t, g.Status().Members[0].Match, "the caller owns the list")
}
