package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// transferTo starts a transfer from node 1, and returns the channel of its result.
func (s *sim) transferTo(n *simNode) <-chan error {
	g, result := s.nodes[0].g, make(chan error, 1)
	g.post(func() { must(g.beginTransfer(n.id, g.state.Members.Voters, result)) })
	return result
}

// Clients are refused from the start of a transfer to its end.
func TestATransferWaitsNeitherForATickNorForAHeartbeat(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		result := s.transferTo(s.nodes[1])
		s.drain(func(_ *packet, m message) bool { return m.kind == kindHeartbeatReply })
		require.Len(t, result, 1)
		require.NoError(t, <-result)
		require.Same(t, s.nodes[1], s.leader())
	})
}

func TestALeaderServesWhileTheTargetOfATransferIsBehind(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		g := h.life.g
		frames := func(p *packet, m message) bool { return p.to == 2 && m.kind == kindAppend }
		h.publish(10)
		s.drain(frames)
		result := s.transferTo(s.nodes[1])
		s.drain(frames)
		require.ErrorIs(t, g.beginTransfer(3, g.state.Members.Voters, nil), protocol.Throttled)
		for range transferTicks {
			require.Empty(t, result)
			s.pass(1, frames)
			require.True(t, g.Status().Serving)
		}
		require.Len(t, result, 1)
		require.ErrorContains(t, <-result, "did not catch up in time")
	})
}

func TestAGroupServesAgainAfterTheTargetOfATransferDidNotCampaign(t *testing.T) {
	script(t, 3, func(s *sim) {
		s.serving(1, nil)
		request := func(_ *packet, m message) bool { return m.kind == kindTimeoutNow }
		result := s.transferTo(s.nodes[1])
		s.drain(request)
		require.False(t, s.nodes[0].g.Status().Serving)
		s.pass(transferTicks, request)
		require.Len(t, result, 1)
		require.ErrorContains(t, <-result, "did not take over in time")
		s.pass(electionTicks, request)
		require.True(t, s.leader().g.Status().Serving)
	})
}

func TestAnUnfitLeaderSoonRepeatsATransferWhoseTargetWasBehind(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		frames := func(p *packet, m message) bool { return p.to == 2 && m.kind == kindAppend }
		h.publish(10)
		s.drain(frames)
		h.life.node.PeerUnfit(3, WrongClock)
		h.life.node.SetUnfit(WrongClock, true)
		s.pass(transferTicks+1, frames)
		require.Nil(t, h.life.g.transfer, "the first attempt has failed")

		s.pass(transferTicks+1, nil)
		require.Same(t, s.nodes[1], s.leader())
	})
}
