package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestATransferWithoutATargetChoosesTheVoterThatIsFurthestAhead(t *testing.T) {
	s, h := ledGroup(t, 3)
	g := h.life.g
	h.publish(10)
	s.drain(framesTo(2))
	h.n.do(func() { must(g.beginTransfer(0, threeMembers, nil)) })
	s.drain(framesTo(2))
	require.Same(t, s.nodes[2], s.leader())
}

func TestATransferFailsIfNoTargetIsReachableOrAnotherNodeWins(t *testing.T) {
	s, h := ledGroup(t, 3)
	g, request := h.life.g, ofKind(kindTimeoutNow)
	h.life.node.PeerChanged(2, false)
	require.ErrorIs(t, g.beginTransfer(2, threeMembers, nil), protocol.NoQuorum)
	s.pass(1, nil)

	result := s.transferTo(s.nodes[1])
	s.drain(request)
	s.nodes[2].node.Receive(1, (&message{group: simGroup, kind: kindTimeoutNow, from: 11, to: 13, term: g.state.Term}).appendTo(nil), nil)
	s.drain(request)
	require.ErrorContains(t, answer(t, result), "lost the election to another node")
}

func TestATransferEndsAsSoonAsItsTargetIsUnreachable(t *testing.T) {
	s, h := ledGroup(t, 3)
	result := s.transferTo(s.nodes[1])
	s.drain(ofKind(kindTimeoutNow))
	require.Len(t, s.packets, 1, "the target is asked once")
	s.isolate(2)
	h.n.detect()
	s.drain(nil)
	require.ErrorIs(t, answer(t, result), protocol.NoQuorum)
	s.until(t, nil, func() bool { return s.leader() != nil && s.leader().g.Status().Serving })
}

func TestALearnerThatWasJustPromotedCanTakeOver(t *testing.T) {
	s, _ := ledGroup(t, 1)
	n := s.nodes[1]
	n.replica = 12
	n.startReplica()
	result := s.reconfigureTo(t.Context(), membership{Voters: threeMembers[1:2]})
	s.drain(nil)
	s.pass(heartbeatTicks, nil)
	require.ErrorIs(t, answer(t, result), protocol.NotLeader)
	require.Same(t, n, s.leader())
}
