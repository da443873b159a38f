package replica

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3"
)

func TestOnlyACurrentPreVoteWithAShorterLogStartsACampaign(t *testing.T) {
	for name, c := range map[string]struct {
		kind      kind
		ahead     uint32 // terms
		campaigns bool
	}{
		"pre-vote":                {kindPreVote, 1, true},
		"pre-vote of a past term": {kindPreVote, 0, false},
		"request for a vote":      {kindVote, 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				s.serving(1, nil)
				n := s.nodes[2]
				n.g.leaderLost(false)
				sent := n.tell(message{kind: c.kind, node: 2, from: 12, term: n.g.state.Term + c.ahead}, nil)
				require.Equal(t, c.campaigns, slices.Contains(sent, kindPreVote))
			})
		})
	}
}

// The transport reports no failure here, so only Raft's own clock can end the wait.
func TestFollowersReplaceALeaderThatIsConnectedButSilent(t *testing.T) {
	for name, quiet := range map[string]bool{"awake": false, "quiet": true} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				s.serving(1, nil)
				if quiet {
					s.goQuiet()
				}
				s.isolate(1)
				for i := 0; s.leader() == s.nodes[0]; i++ {
					require.Less(t, i, 10*quietTicks)
					s.nodes[1].node.tick()
					s.nodes[2].node.tick()
					s.drain(nil)
				}
			})
		})
	}
}

func TestALeaderWithoutAMajorityStepsDown(t *testing.T) {
	script(t, 3, func(s *sim) {
		g := s.serving(1, nil).life.g
		s.isolate(1)
		s.pass(2*electionTicks+1, nil)
		require.NotEqual(t, raft.StateLeader, g.role)
	})
}

func TestVotersOnUnfitNodesCampaignLast(t *testing.T) {
	script(t, 5, func(s *sim) {
		s.serving(1, nil)
		s.isolate(4)
		s.pass(1, nil)
		var ranks []int
		for _, n := range []*simNode{s.nodes[1], s.nodes[2], s.nodes[4]} {
			n.node.PeerUnfit(2, WrongClock)
			ranks = append(ranks, n.g.rank(11))
		}
		require.Equal(t, []int{2, 0, 1}, ranks)
	})
}

func TestOfTwoEqualPreVotesOnlyThatOfTheLowerIDIsGranted(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		s.isolate(1)
		for _, n := range s.nodes[1:3] {
			n.g.leaderLost(false)
			n.g.preVote()
		}
		s.drain(nil)
		require.Same(t, s.nodes[1], s.leader())
		require.Zero(t, s.nodes[2].node.Stats().Elections)
	})
}
