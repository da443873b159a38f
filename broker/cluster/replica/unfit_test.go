package replica

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestUnfitListsItsReasons(t *testing.T) {
	require.Empty(t, Unfit(0).String())
	require.Equal(t, "disk full, clock wrong", (FullDisk | roomToFinish | WrongClock).String())
	require.Equal(t, "disk stalled, disk writes fail", (StalledDisk | FailingDisk).String())
}

func TestANodeAnnouncesEachChangeOfItsOwnReasonsOnce(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n, announcements := s.nodes[0].node, 0
	n.cfg.OnUnfit = func() { announcements++ }
	n.SetUnfit(WrongClock, true)
	n.SetUnfit(WrongClock, true)
	n.SetUnfit(StalledDisk, true)
	n.PeerUnfit(2, FullDisk)
	n.SetUnfit(WrongClock, false)
	require.Equal(t, 3, announcements)
	require.Equal(t, StalledDisk, n.Unfit(1))
	n.PeerUnfit(2, 0)
	require.Zero(t, n.Unfit(2))
}

const defaultReserve = 16 << 20

// restartWithSpace restarts a node on a disk with so many free bytes.
func (n *simNode) restartWithSpace(free uint64) {
	n.image = n.mem.CrashClean()
	n.image.SetSpace(free, 1<<40)
	n.sick = true
	n.powerCut()
	n.sick = true
	n.detect()
}

func TestANodeSaysHowMuchOfItsReserveIsLeft(t *testing.T) {
	for free, want := range map[uint64]Unfit{
		4 * defaultReserve:     0,
		defaultReserve * 3 / 4: FullDisk | roomToFinish,
		defaultReserve / 4:     FullDisk,
		defaultReserve / 16:    FullDisk | noRoomToLease,
	} {
		synctest.Test(t, func(t *testing.T) {
			mem := vfs.NewMem()
			mem.SetSpace(free, 1<<40)
			n, err := Open(Config{Store: openStoreOn(t, mem), Self: 1, Transport: new(simHost)})
			require.NoError(t, err)
			first := n.Unfit(1)
			require.NoError(t, n.Close())
			require.Equal(t, want, first, "%d bytes are free", free)
		})
	}
}

func TestARefusedWriteOnAFullDiskIsNotTakenForAFailingDisk(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[1]
	n.restartWithSpace(defaultReserve / 4)
	require.False(t, n.node.noteRefusal(errInjected))
	require.Zero(t, n.node.Unfit(2))
	require.True(t, n.node.noteRefusal(storage.ErrNoSpace))
	require.Equal(t, FullDisk, n.node.Unfit(2))

	n.node.PeerUnfit(2, 0)
	n.node.watchDisk()
	require.Equal(t, FullDisk, n.node.Unfit(2), "the ticker looks too")
}

func TestADiskCountsAsFailingForAWhileAfterARefusedWrite(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[1].node
	n.noteRefusal(storage.ErrRefused)
	for range quietTicks {
		n.watchDisk()
		require.Equal(t, FailingDisk, n.Unfit(2))
		n.tick()
	}
	n.watchDisk()
	require.Zero(t, n.Unfit(2))
}

func TestAFollowerOnAFullDiskStoresMessagesOnlyIfTheyMayUseItsReserve(t *testing.T) {
	for name, c := range map[string]struct{ reserve, needed, stores bool }{
		"the others are a majority": {},
		"commits depend on it":      {needed: true, stores: true},
		"the group has a reserve":   {reserve: true, stores: true},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3, func(cfg *GroupConfig) { cfg.Reserve = c.reserve })
			n := s.nodes[2]
			n.restartWithSpace(defaultReserve * 3 / 4)
			s.pass(1, nil)
			h.publish(10)
			if c.needed {
				h.life.node.PeerUnfit(2, FullDisk)
				h.life.node.PeerUnfit(3, FullDisk)
			}
			s.pass(2*heartbeatTicks, nil)
			require.Equal(t, c.stores, n.g.log.Written().Offset == 1)
		})
	}
}

func TestAFollowerTellsItsLeaderThatItsReserveIsUsedUp(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.nodes[2].restartWithSpace(defaultReserve / 128)
	s.pass(2*heartbeatTicks, nil)
	require.False(t, h.life.g.lead.follower(12).exhausted)
	require.True(t, h.life.g.lead.follower(13).exhausted)
}

func TestALeaderOnAFullDiskLeavesTheRefusalToItsLog(t *testing.T) {
	s, h := ledGroup(t, 3)
	for node := range meta.NodeID(3) {
		h.life.node.PeerUnfit(node+1, FullDisk)
	}
	s.pass(1, nil)
	require.Nil(t, h.w.refusal.Load())
	require.ErrorIs(t, h.w.AdmitFinishing(), storage.ErrNoSpace)
}

func TestALeaderThatAcknowledgesAheadAdmitsNothingForFullFollowers(t *testing.T) {
	s, h := ledGroup(t, 3)
	h.life.node.PeerUnfit(2, FullDisk|roomToFinish)
	h.life.node.PeerUnfit(3, FullDisk|roomToFinish)
	s.pass(1, nil)
	require.NoError(t, h.w.AdmitFinishing())
	h.w.SetEarlyAcks(func() {}, nil)
	require.ErrorIs(t, h.w.AdmitFinishing(), storage.ErrNoSpace)
}

func TestOnlyVotersThatAnswerCountForSpace(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.reconfigureTo(t.Context(), membership{Voters: threeMembers[:2], Learners: threeMembers[2:]})
	s.drain(nil)
	h.life.node.PeerUnfit(2, FullDisk)
	s.pass(1, nil)
	require.True(t, h.w.NeedsFullFollowers(), "the learner's space is of no use")
	s.isolate(2)
	s.pass(1, nil)
	require.False(t, h.w.FollowerFull())
}

func TestALeaderWaitsForFullFollowersAnewEachTime(t *testing.T) {
	s, h := ledGroup(t, 3)
	w := h.w
	for range 2 {
		h.publish(10)
		h.life.node.PeerUnfit(2, FullDisk)
		h.life.node.PeerUnfit(3, FullDisk)
		s.pass(blockedTicks-1, framesTo(2, 3))
		h.life.node.PeerUnfit(2, 0)
		s.pass(2, framesTo(2, 3))
	}
	require.Same(t, w, h.w)
}

func TestAQuietLeaderLeavesAnUnfitNodeForAFitOne(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.pass(activeTicks, nil)
	require.True(t, h.life.g.Status().Quiet)
	h.life.node.PeerUnfit(2, WrongClock)
	s.drain(nil)
	require.True(t, h.life.g.Status().Quiet, "another node's trouble does not wake it")
	h.life.node.SetUnfit(WrongClock, true)
	s.drain(nil)
	require.Same(t, s.nodes[2], s.leader())
}

func TestIdleLeadersTakeTurnsToLeaveAnUnfitNode(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.pass(activeTicks, nil)
	n := h.life.node
	for range idlePerTick {
		require.Zero(t, n.idleTurn())
	}
	n.SetUnfit(WrongClock, true)
	s.drain(nil)
	s.pass(graceTicks, nil)
	require.Same(t, h.n, s.leader())
	s.pass(2, nil)
	require.NotSame(t, h.n, s.leader())
}

func TestALeadershipThatReturnsToAnUnfitNodeStaysUntilTheNodeWasFitAgain(t *testing.T) {
	s, h := ledGroup(t, 3)
	n := h.life.node
	n.SetUnfit(WrongClock, true)
	s.drain(nil)
	s.serving(1, nil)
	s.pass(electionTicks, nil)
	require.Same(t, h.n, s.leader())
	n.SetUnfit(WrongClock, false)
	s.drain(nil)
	n.SetUnfit(WrongClock, true)
	s.drain(nil)
	require.NotSame(t, h.n, s.leader())
}
