package replica

import (
	"slices"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
)

func TestSurvivorsCampaignInTurnWithoutWaitingForRaftsTimeout(t *testing.T) {
	s, _ := ledGroup(t, 3)
	s.isolate(1)
	preVotes := func(n *simNode) int {
		n.detect()
		n.node.tick()
		return len(slices.DeleteFunc(n.takeSent(), func(k kind) bool { return k != kindPreVote }))
	}
	var first, second []int
	for range 5 {
		first, second = append(first, preVotes(s.nodes[1])), append(second, preVotes(s.nodes[2]))
	}
	require.Equal(t, []int{1, 0, 1, 0, 1}, first)
	require.Equal(t, []int{0, 0, 1, 0, 1}, second)
	require.Equal(t, Candidate, s.nodes[2].g.Status().Role)
	require.Equal(t, "candidate", Candidate.String())
}

func TestOnlyIdleGroupsWaitForTheirTurnAfterAFailure(t *testing.T) {
	for name, busy := range map[string]bool{"busy": true, "idle": false} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			s.pass(activeTicks, nil)
			if busy {
				s.commit(h, 1)
			}
			s.isolate(1)
			for _, n := range s.nodes[1:3] {
				n.node.turns.Store((n.node.now.Load() + 2) * idlePerTick)
			}
			s.pass(2, nil)
			s.nodes[1].node.PeerChanged(3, true) // no reason to jump the queue
			s.drain(nil)
			require.Equal(t, busy, s.leader() != h.n)
			s.pass(graceTicks+1, nil)
			require.NotSame(t, h.n, s.leader())
		})
	}
}

func TestAPreVoteThatCameJustBeforeTheLossOfTheLeaderIsAnswered(t *testing.T) {
	s, _ := ledGroup(t, 3)
	s.isolate(1)
	s.nodes[1].detect()
	s.drain(nil)
	require.Same(t, s.nodes[0], s.leader())
	s.nodes[2].detect()
	s.drain(nil)
	require.Same(t, s.nodes[1], s.leader())
}

func TestAReplicaWithAShorterLogDelaysItsCampaignForALongerOne(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	n.g.leaderLost(false)
	n.g.campaignAfter(1)
	term := n.g.state.Term
	n.tell(message{kind: kindPreVote, node: 2, from: 12, term: term + 1, logTerm: term, index: 9}, nil)
	for tick := 1; tick <= 3; tick++ {
		n.node.tick()
		require.Equal(t, tick == 3, slices.Contains(n.takeSent(), kindPreVote), "tick %d", tick)
	}
}

func TestASplitVoteOfTheLastTwoVotersIsRepeatedAtOnce(t *testing.T) {
	s, _ := ledGroup(t, 3)
	s.isolate(1)
	for _, n := range s.nodes[1:3] {
		n.detect()
		n.takeSent()
		n.g.preVote()
		n.takeSent()
	}
	term := s.nodes[1].g.state.Term + 1
	for i, n := range s.nodes[1:3] {
		other := s.nodes[2-i]
		reply := message{group: simGroup, kind: kindPreVoteReply, from: other.replica, to: n.replica, term: term}
		n.node.Receive(other.id, reply.appendTo(nil), nil)
		n.run()
		require.Equal(t, raft.StateCandidate, n.g.role)
	}
	s.drain(nil)
	require.Same(t, s.nodes[1], s.leader())
}

func TestAReplicaThatHasVotedLeavesItsCandidateTime(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	n.g.leaderLost(false)
	n.g.campaignAfter(1)
	require.Contains(t, n.tell(message{kind: kindVote, node: 2, from: 12, term: 9, logTerm: 8, index: 9}, nil), kindVoteReply)
	for range 3 * electionTicks {
		n.node.tick()
		require.Empty(t, n.takeSent())
	}
}

func TestTheClockOfElectionsSlowsDownAfterFailedOnes(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	var paces []uint64
	for range 5 {
		n.tell(message{kind: kindTimeoutNow, node: 1, from: 11, term: n.g.state.Term}, nil)
		paces = append(paces, n.g.ticksPerRaftTick())
		n.do(func() { n.g.restart(nil) })
	}
	require.Equal(t, []uint64{1, 2, 4, 8, 8}, paces)
	s.isolate(1)
	s.until(t, nil, func() bool { return n.g.leader != 0 })
	require.Zero(t, n.g.timing.attempts)
}

func TestTheFirstReachableVoterOfANewGroupCampaignsSoon(t *testing.T) {
	cryptotest.SetGlobalRandom(t, 1)
	s := newSim(1, 3, 0)
	t.Cleanup(s.close)
	s.isolate(1)
	s.boot()
	s.drain(nil)
	s.pass(5, nil)
	require.Nil(t, s.leader(), "the first voter may still connect")
	s.pass(1, nil)
	require.Same(t, s.nodes[1], s.leader())
}

func TestAGroupWithoutALeaderElectsOneAsSoonAsAMajorityIsBack(t *testing.T) {
	for name, comeBack := range map[string]func(*sim){
		"a node connects": func(s *sim) {
			s.isolate(1)
			s.nodes[0].detect()
			s.nodes[1].startReplica()
			s.drain(nil)
			clear(s.cut)
			s.nodes[0].detect()
		},
		"a replica starts": func(s *sim) { s.nodes[1].startReplica() },
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := ledGroup(t, 2)
			s.nodes[1].stopReplica()
			s.nodes[0].restartReplica()
			s.drain(nil)
			require.Nil(t, s.leader())
			comeBack(s)
			s.drain(nil)
			require.Same(t, s.nodes[0], s.leader())
		})
	}
}

func TestAReplicaThatReturnsToAQuietGroupCatchesUpWithoutATick(t *testing.T) {
	for name, c := range map[string]struct{ leave, comeBack func(*sim) }{
		"its node connects": {
			func(s *sim) { s.isolate(3) },
			func(s *sim) { clear(s.cut); s.nodes[2].detect(); s.nodes[0].detect() },
		},
		"it starts": {
			func(s *sim) { s.nodes[2].stopReplica() },
			func(s *sim) { s.nodes[2].startReplica() },
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			s.goQuiet()
			c.leave(s)
			last := s.commit(h, 1)
			s.pass(electionTicks, nil)
			c.comeBack(s)
			s.drain(nil)
			require.Equal(t, last, s.nodes[2].g.last)
			require.False(t, h.life.g.Status().Quiet)
		})
	}
}

func TestFollowersDoNotReturnToALeaderThatHasResigned(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	term := n.g.state.Term
	n.tell(message{kind: kindHello, node: 1, from: 11, term: term}, nil)
	n.tell(message{kind: kindHeartbeat, node: 1, from: 11, term: term}, nil) // it was sent earlier
	require.Zero(t, n.g.Status().Leader)
}

func TestALeaderThatStepsDownInItsTermTellsItsFollowers(t *testing.T) {
	s, h := ledGroup(t, 3)
	told := false
	s.until(t, func(p *packet, m message) bool {
		told = told || p.from == 1 && m.kind == kindHello
		return p.to == 1
	}, func() bool {
		h.n.do(func() {
			h.life.g.raft.Tick()
			h.life.g.ready(nil)
		})
		return h.life.g.lead == nil && told
	})
}

func TestAReplicaAnswersALeaderThatItDoesNotKnowYet(t *testing.T) {
	s, _ := ledGroup(t, 3)
	n := s.nodes[2]
	require.Equal(t, []kind{kindHeartbeatReply}, n.tell(message{kind: kindHeartbeat, node: 4, from: 14, term: 9}, nil))
	require.EqualValues(t, 4, n.g.Status().Leader)
}
