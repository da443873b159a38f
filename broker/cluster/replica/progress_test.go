package replica

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestALeaderGivesWayIfItsFollowersAnswerButAcknowledgeNothing(t *testing.T) {
	for name, c := range map[string]struct {
		third    Unfit
		givesWay bool
	}{
		"they could commit":  {givesWay: true},
		"one has a bad disk": {third: FailingDisk},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			n, reports := h.life.node, h.n.reports()
			frames := func(p *packet, m message) bool { return p.from == 1 && m.kind == kindAppend }
			n.PeerUnfit(3, c.third)
			h.publish(10)
			s.pass(stalledTicks-1, frames)
			require.Same(t, h.n, s.leader())
			require.False(t, n.GaveWay())
			s.pass(electionTicks, frames)
			require.Equal(t, c.givesWay, n.GaveWay())
			require.Equal(t, c.givesWay, errors.Is(errors.Join(*reports...), errNoCommits))
			require.NotNil(t, s.leader())
			require.Equal(t, c.givesWay, s.leader() != h.n, "it does not win again with its longer log")
		})
	}
}

func TestALeaderWhoseCommitsAreSlowButAdvanceStays(t *testing.T) {
	s, h := ledGroup(t, 3)
	w := h.w
	for range 3 {
		acknowledged := h.log.Written().Index
		h.publish(10)
		s.pass(stalledTicks-5, func(_ *packet, m message) bool { return m.kind == kindAppendReply && m.index > acknowledged })
	}
	require.Same(t, w, h.w)
}

// hangAppend leaves the Writer as an append does that has just begun and does not return.
func (h *simHost) hangAppend() { h.w.busySince.Store(1 + h.life.node.now.Load()) }

func TestALeaderWhoseAppendHangsGivesUpUnlessItIsTheOnlyVoter(t *testing.T) {
	for size, stays := range map[int]bool{1: true, 3: false} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			s, h := ledGroup(t, size)
			w, reports := h.w, h.n.reports()
			h.hangAppend()
			s.pass(stalledTicks, nil)
			require.Same(t, w, h.w)
			require.False(t, h.life.g.Status().Quiet)
			s.pass(1, nil)
			require.Equal(t, stays, h.w == w)
			require.Equal(t, !stays, errors.Is(errors.Join(*reports...), errStalled))
			require.Equal(t, !stays, h.life.g.timing.passiveUntil > h.life.node.now.Load())
		})
	}
}

func TestAnAppendShowsThatItIsInProgress(t *testing.T) {
	s, h := ledGroup(t, 1)
	g, waited := h.life.g, uint64(0)
	h.n.diskFault = func(op vfs.Op) error {
		if op.Kind == vfs.OpWritev {
			h.life.node.now.Add(5)
			waited = g.diskWait()
		}
		return nil
	}
	h.publish(10)
	h.n.diskFault = nil
	s.drain(nil)
	require.EqualValues(t, 5, waited)
	require.Zero(t, g.diskWait())
}

func TestADiskIsStalledOnlyWhileNoFlushCompletes(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := s.nodes[1]
	tick := func() Unfit {
		n.node.tick()
		n.run()
		n.node.watchDisk()
		return n.node.Unfit(2)
	}
	h.publish(10)
	s.exchange()
	for range stalledTicks {
		require.Zero(t, tick())
	}
	require.Equal(t, StalledDisk, tick())
	n.flushLog()
	require.Zero(t, tick())
}

func TestAnAbandonedLeadershipEndsBeforeItsWorkerRuns(t *testing.T) {
	s, h := ledGroup(t, 3)
	g, w, reports := h.life.g, h.w, h.n.reports()
	g.resignWithoutWorker()
	g.resignWithoutWorker()
	require.Len(t, s.packets, 2, "each follower is told once")
	h.n.runJob(false)
	_, err := w.Committed()
	require.ErrorIs(t, err, clusterapi.ErrDeposed)
	s.drain(nil)
	require.NotSame(t, h.n, s.leader())
	require.ErrorIs(t, errors.Join(*reports...), errStalled)
}

func TestTheOnlyVoterIsNeverAbandoned(t *testing.T) {
	s, h := ledGroup(t, 1)
	w := h.w
	h.life.g.resignWithoutWorker()
	s.drain(nil)
	require.Same(t, w, h.w)
}

func TestAVoteThatCannotBeFlushedIsNotSentAndStopsTheReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := ledGroup(t, 3)
		n := s.nodes[2]
		n.do(func() { n.g.leaderLost(false) })
		n.fail(vfs.OpSync, stateDir, syscall.EIO)
		sent := n.tell(message{kind: kindVote, node: 2, from: 12, term: 9, logTerm: 8, index: 9}, nil)
		require.Empty(t, sent)
		require.ErrorIs(t, n.g.Status().Err, storage.ErrFailed)
	})
}

func TestAFollowerThatStopsAnsweringIsNotCountedOnUntilItAnswersAgain(t *testing.T) {
	s, h := ledGroup(t, 3)
	g := h.life.g
	fromThree := func(p *packet, _ message) bool { return p.from == 3 }
	h.publish(10)
	s.pass(silentTicks-2, fromThree)
	require.True(t, g.Status().Members[2].Reachable)
	require.Less(t, h.w.Replicated(), g.last)
	s.pass(3, fromThree)
	require.False(t, g.Status().Members[2].Reachable)
	require.True(t, g.Status().Members[1].Reachable)
	require.Equal(t, g.last, h.w.Replicated())
	s.pass(1, nil)
	require.True(t, g.Status().Members[2].Reachable)
}

func TestTheSilenceOfAQuietGroupIsNotHeldAgainstItsFollowers(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.goQuiet()
	s.pass(silentTicks+1, nil)
	h.n.do(h.life.g.wake)
	require.True(t, h.life.g.Status().Members[1].Reachable)
}

func TestALeaderOnAStalledDiskWaitsOnlyIfNoSuccessorIsFit(t *testing.T) {
	for name, others := range map[string]Unfit{"fit": 0, "unfit": WrongClock} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			n, w := h.life.node, h.w
			n.PeerUnfit(2, others)
			n.PeerUnfit(3, others)
			h.hangAppend()
			w.appendMu.Lock() // so no transfer can complete
			n.SetUnfit(StalledDisk, true)
			s.pass(2, nil)
			_, err := w.Committed()
			require.Equal(t, others == 0, errors.Is(err, clusterapi.ErrDeposed))
			require.True(t, n.progress.stalled.holds(n.now.Load()), "any wait confirms the stall")
		})
	}
}

func TestALeaderThatDoesNotServeYetHasTwiceThePatience(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[1]
	frames := func(p *packet, m message) bool { return p.from == 2 && m.kind == kindAppend }
	s.transferTo(n)
	s.pass(2*stalledTicks-1, frames)
	require.Same(t, n, s.leader())
	s.pass(3, frames)
	require.True(t, n.node.GaveWay())
}

func TestALeaderWhoseFullFollowersHaveRoomAgainGetsTimeToCommit(t *testing.T) {
	s, h := ledGroup(t, 3)
	n, w, frames := h.life.node, h.w, framesTo(2, 3)
	w.SetEarlyAcks(func() {}, nil)
	h.publish(10)
	for _, unfit := range []Unfit{FullDisk, 0} {
		n.PeerUnfit(2, unfit)
		n.PeerUnfit(3, unfit)
		s.pass(stalledTicks-1, frames)
	}
	require.Same(t, w, h.w)
}
