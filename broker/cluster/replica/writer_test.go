package replica

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestTheHostIsToldOfEachCommitAndOfTheEndOfItsTerm(t *testing.T) {
	s, h := ledGroup(t, 3)
	w, calls := h.w, 0
	w.OnCommit(func() { calls++ })
	h.publish(10)
	s.drain(framesTo(2, 3))
	require.Zero(t, calls)
	s.pass(2*heartbeatTicks, nil)
	require.Equal(t, 1, calls)
	s.serving(2, nil)
	require.Equal(t, 2, calls)
	w.close()
	require.Equal(t, 2, calls, "a stalled leader's Writer is closed twice")
}

func TestUncommittedBytesAreThoseOfTheAppendsThatWait(t *testing.T) {
	s, h := ledGroup(t, 3)
	size := int64(len(messageEntry("k", make([]byte, 10))[0].Run.Bytes))
	for range 3 {
		h.publish(10)
		h.publish(10)
		s.drain(framesTo(2, 3))
		require.Equal(t, 2*size, h.w.Uncommitted())
		s.drain(nil)
		require.Zero(t, h.w.Uncommitted())
	}
}

func TestAnAppendWithoutFramesProposesNothing(t *testing.T) {
	s, h := ledGroup(t, 3)
	last := h.life.g.last
	end, err := h.w.Append(nil, true)
	require.NoError(t, err)
	require.Equal(t, last, end.Index)
	require.Zero(t, h.w.takeBatch())
	require.Equal(t, last+1, s.commit(h, 1))
}

func TestBarriersThatHaveNotBegunEndWithTheTerm(t *testing.T) {
	s, h := ledGroup(t, 3)
	replies := ofKind(kindHeartbeatReply)
	begun := h.w.joinBarrier()
	s.drain(replies)
	waiting := h.w.joinBarrier()
	require.NotSame(t, begun, waiting, "a call must not share a confirmation that began before it")
	require.Same(t, waiting, h.w.joinBarrier())
	s.drain(replies)
	h.n.do(h.life.g.halt)
	require.ErrorIs(t, begun.err, clusterapi.ErrDeposed)
	require.ErrorIs(t, waiting.err, clusterapi.ErrDeposed)
}

func (b *barrier) passed() bool {
	select {
	case <-b.done:
		return b.err == nil
	default:
		return false
	}
}

func TestEachBarrierNeedsItsOwnConfirmationAndNoTick(t *testing.T) {
	s, h := ledGroup(t, 3)
	first := h.w.joinBarrier()
	s.drain(ofKind(kindHeartbeatReply))
	second := h.w.joinBarrier()
	s.drain(func(_ *packet, m message) bool { return m.kind == kindHeartbeatReply && first.passed() })
	require.True(t, first.passed())
	require.False(t, second.passed())
	s.drain(nil)
	require.True(t, second.passed())
}

func TestABarrierAfterASealWaitsUntilAMajorityHasTheBoundary(t *testing.T) {
	s, h := ledGroup(t, 3)
	last := s.commit(h, 1)
	require.NoError(t, h.log.Seal())
	h.w.appendMu.Lock() // so the boundary cannot be announced yet
	b := h.w.joinBarrier()
	s.drain(nil)
	require.False(t, b.passed())
	h.w.unlock()
	s.drain(nil)
	require.True(t, b.passed())
	require.Equal(t, last+1, h.log.Visible().Index)
	_, segments := s.nodes[1].g.log.Size()
	require.Equal(t, 2, segments)
}

func TestAHostResignsOnlyAfterItsAppendInProgress(t *testing.T) {
	s, h := ledGroup(t, 3)
	g, w := h.life.g, h.w
	w.appendMu.Lock()
	h.n.do(func() { g.restart(nil) })
	s.drain(nil)
	require.NotNil(t, h.w)
	w.unlock()
	s.drain(nil)
	require.Nil(t, h.w)
	require.True(t, g.active())
}

func TestAFormerLeaderThatCannotRemoveUnproposedFramesStops(t *testing.T) {
	s, h := ledGroup(t, 3)
	g := h.life.g
	h.n.do(func() {
		h.publish(10)
		h.n.flushLog()
		h.n.fail(vfs.OpTruncate, "p/", syscall.EIO)
		g.restart(nil)
	})
	s.drain(nil)
	require.ErrorContains(t, g.Status().Err, "cannot remove the frames that were not proposed")
}

func TestMessagesThatArriveWhileAHostResignsAreHandledAfterwards(t *testing.T) {
	s, h := ledGroup(t, 3)
	n, g := h.n, h.life.g
	term := g.state.Term + 1
	heartbeat := message{kind: kindHeartbeat, node: 2, from: 12, term: term}
	n.tell(heartbeat, nil)
	require.Empty(t, n.tell(heartbeat, nil))
	n.runJob(false)
	require.Equal(t, []kind{kindHeartbeatReply}, n.takeSent())
	n.do(g.receivePostponed)
	require.Empty(t, n.takeSent(), "each is handled once")
	require.Nil(t, s.leader())
}

func TestALeaderThatWasDeposedWhileItWaitedForItsTurnDoesNotCallItsHost(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[0]
	n.restartReplica()
	n.takeSent()
	require.Len(t, n.jobs, 1, "the call of Lead")
	n.do(n.g.halt)
	n.runJob(false)
	require.Nil(t, n.host.w)
	require.Empty(t, n.node.leading)
}

func TestALeaderWhoseWriteIsRefusedLeavesOnlyIfAnotherCanServe(t *testing.T) {
	for size, want := range map[int]error{1: syscall.ENOSPC, 2: syscall.ENOSPC, 3: protocol.NotLeader} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			s, h := ledGroup(t, size)
			s.pass(1, nil)
			w := h.w
			h.n.fail(vfs.OpWritev, "p/", syscall.ENOSPC)
			_, err := w.Append(messageEntry("k", nil), true)
			require.ErrorIs(t, err, want)
			require.Equal(t, FailingDisk, h.life.node.Unfit(1))
			h.n.diskFault = nil
			_, err = w.Append(messageEntry("k", nil), true)
			require.Equal(t, size == 3, errors.Is(err, protocol.NotLeader), "the refusal lasts for the term")
		})
	}
}

func TestALeaderWhoseWriterRefusesStartsANewTermIfNobodyCanTakeOver(t *testing.T) {
	s, h := ledGroup(t, 1)
	term := h.w.Term()
	h.w.refusing.Store(true)
	require.ErrorIs(t, h.w.AdmitFinishing(), protocol.NotLeader)
	s.pass(1, nil)
	require.Greater(t, s.serving(1, nil).w.Term(), term)
}

func TestTheLastRecordOfATermWaitsForTheAppendInProgress(t *testing.T) {
	s, h := ledGroup(t, 3)
	w, last := h.w, h.life.g.last
	w.SetEarlyAcks(func() {}, func() []byte { return control(protocol.ControlNoop, nil)[0].Run.Bytes })
	w.appendMu.Lock()
	result := s.transferTo(s.nodes[1])
	s.drain(nil)
	require.Empty(t, result)
	require.Equal(t, last, h.log.Written().Index)
	w.unlock()
	s.drain(nil)
	require.NoError(t, answer(t, result))
}

func TestNothingFollowsTheLastRecordOfATermAndItsFailureIsReported(t *testing.T) {
	_, h := ledGroup(t, 1)
	reports := h.n.reports()
	h.w.SetEarlyAcks(func() {}, func() []byte { return control(protocol.ControlNoop, nil)[0].Run.Bytes })
	h.n.fail(vfs.OpWritev, "p/", syscall.ENOSPC)
	h.life.g.endTerm()
	require.ErrorIs(t, errors.Join(*reports...), syscall.ENOSPC)
	_, err := h.w.Append(messageEntry("k", nil), true)
	require.ErrorIs(t, err, protocol.NotLeader)
}

func TestCompactionSparesWhatAConnectedFollowerLacks(t *testing.T) {
	s, h := ledGroup(t, 3)
	g, late := h.life.g, framesTo(3)
	for range 4 {
		h.publish(3000)
		s.drain(late)
	}
	s.pass(1, late)
	compact := func() {
		h.catchUp()
		must(h.maintain())
		_, err := h.log.Compact(t.Context(), storage.CompactOptions{Pin: h.state.Index + 1, MapBytes: 4 << 10})
		require.NoError(t, err)
	}
	compact()
	require.EqualValues(t, 1, h.w.Replicated())
	require.EqualValues(t, 1, g.First())
	s.pass(2, nil)
	compact()
	require.Greater(t, g.First(), uint64(1))
}
