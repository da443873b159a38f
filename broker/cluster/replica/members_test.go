package replica

import (
	"context"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAVoterCanBecomeALearnerAndAVoterAgain(t *testing.T) {
	s, h := ledGroup(t, 3)
	result := s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2], Learners: threeMembers[2:]})
	s.drain(nil)
	require.NoError(t, answer(t, result))
	require.True(t, h.life.g.Status().Members[2].Learner)
	require.Equal(t, 1, h.w.OtherCopies())
	require.True(t, progressOf(h.life.g, 13).IsLearner)
	require.ErrorIs(t, h.life.g.beginTransfer(3, h.life.g.state.Members.Voters, nil), protocol.BadRequest)

	result = s.reconfigureTo(t.Context(), membership{Voters: threeMembers})
	s.drain(nil)
	require.NoError(t, answer(t, result))
	require.False(t, progressOf(h.life.g, 13).IsLearner)
	require.Equal(t, 2, h.w.OtherCopies())
}

func TestALearnerIsPromotedOnlyOnceItHasCaughtUp(t *testing.T) {
	s, h := ledGroup(t, 3)
	spare, joiner := s.nodes[3], meta.Replica{ID: 14, Node: 4}
	spare.replica = joiner.ID
	spare.startReplica()
	result := s.reconfigureTo(t.Context(), membership{Voters: append(threeMembers[:2:2], joiner)})
	s.pass(electionTicks, framesTo(4))
	require.Empty(t, result)
	require.Equal(t, threeMembers, h.life.g.state.Members.Voters, "no voter leaves meanwhile")
	require.Equal(t, []meta.Replica{joiner}, h.life.g.state.Members.Learners)

	second := s.reconfigureTo(t.Context(), membership{Voters: threeMembers})
	s.drain(framesTo(4))
	require.ErrorIs(t, answer(t, second), protocol.Throttled)

	s.pass(electionTicks, nil)
	require.NoError(t, answer(t, result))
	require.Nil(t, h.life.g.lead.follower(13))
	require.NotContains(t, h.life.g.raft.Status().Progress, uint64(13))
}

func TestVotersThatDoNotAnswerLeaveFirstAndTheLeaderLast(t *testing.T) {
	s, h := ledGroup(t, 5)
	s.isolate(3)
	s.pass(1, nil)
	g, all := h.life.g, s.want.Voters
	var left []uint64
	for range 3 {
		next, done := g.nextMembership(&goal{want: membership{Voters: all[3:]}})
		require.False(t, done)
		i := slices.IndexFunc(g.state.Members.Voters, func(r meta.Replica) bool { return !next.has(r) })
		left = append(left, g.state.Members.Voters[i].ID)
		g.state.Members = next
	}
	require.Equal(t, []uint64{13, 12, 11}, left)
}

func TestALeaderThatIsToLeaveHandsOverInsteadOfRemovingItself(t *testing.T) {
	s, h := ledGroup(t, 3)
	result := s.reconfigureTo(t.Context(), membership{Voters: threeMembers[1:]})
	s.drain(nil)
	require.ErrorIs(t, answer(t, result), protocol.NotLeader)
	require.NotSame(t, h.n, s.leader())
	require.Equal(t, threeMembers, s.leader().g.state.Members.Voters)
}

func TestAChangeThatLeavesNoReachableMajorityWaitsUntilItIsCancelled(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.isolate(3)
	quiet := func() bool { return h.life.g.Status().Quiet }
	s.until(t, nil, quiet)
	ctx, cancel := context.WithCancel(t.Context())
	last := h.life.g.last
	result := s.reconfigureTo(ctx, s.want.without(threeMembers[1]))
	s.pass(electionTicks, nil)
	require.Empty(t, result)
	require.Equal(t, last, h.life.g.last)
	cancel()
	s.pass(1, nil)
	require.ErrorIs(t, answer(t, result), context.Canceled)
	s.until(t, nil, quiet)
}

func TestAChangeThatCannotBeWrittenFailsAndChangesNothing(t *testing.T) {
	for _, dir := range []string{stateDir, "p/"} {
		t.Run(dir, func(t *testing.T) {
			s, h := ledGroup(t, 1)
			h.n.fail(vfs.OpWritev, dir, syscall.ENOSPC)
			result := s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2]})
			s.drain(nil)
			require.ErrorIs(t, answer(t, result), syscall.ENOSPC)
			require.Len(t, h.life.g.Status().Members, 1)
			require.Empty(t, h.life.g.changes)
		})
	}
}

func TestAChangeWaitsForTheAppendInProgress(t *testing.T) {
	s, h := ledGroup(t, 3)
	last := h.life.g.last
	h.w.appendMu.Lock()
	result := s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2]})
	s.drain(nil)
	require.Equal(t, last, h.log.Written().Index)
	h.w.unlock()
	s.drain(nil)
	require.NoError(t, answer(t, result))
}

func TestAReplicaThatCannotSaveACommittedMembershipStops(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	n.fail(vfs.OpWritev, stateDir, syscall.ENOSPC)
	n.do(func() { require.False(t, n.g.adopt(membership{Index: 9, Voters: threeMembers[:2]})) })
	require.True(t, n.g.Status().Stopped)
	require.Len(t, n.g.Status().Members, 3)
}

func TestAChangeThatWasTruncatedNeverTakesEffect(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.isolate(1)
	s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2]})
	s.drain(nil)
	require.Len(t, h.life.g.changes, 1)
	s.commit(s.deposeUnnoticed(nil), 2)
	clear(s.cut)
	s.goQuiet()
	require.Equal(t, threeMembers, h.life.g.state.Members.Voters)
	h.n.restartReplica()
	s.goQuiet()
	require.Equal(t, threeMembers, h.life.g.state.Members.Voters)
}

func TestAReplicaThatCannotReadAPendingChangeDoesNotStart(t *testing.T) {
	s, h := ledGroup(t, 3)
	n, replies := s.nodes[1], ofKind(kindAppendReply)
	s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2]})
	s.drain(replies)
	index := n.g.changes[0].Index
	h.publish(100)
	s.drain(replies)
	n.damageFrames(t, index)
	status := n.startAfter(func() {})
	require.ErrorIs(t, status.Err, ErrDamaged)
	require.True(t, status.Stopped)
}
