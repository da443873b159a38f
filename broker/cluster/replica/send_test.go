package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
)

// recorder is a transport that keeps the lanes of its messages, and sends nothing.
type recorder struct {
	Transport
	lanes []peer.Lane
}

func (r *recorder) Send(_ meta.NodeID, lane peer.Lane, _ peer.Op, m peer.Message) bool {
	r.lanes = append(r.lanes, lane)
	if m.Done != nil {
		m.Done()
	}
	return false
}

func TestOnlyFramesTakeTheDataLaneAndDroppedMessagesAreCounted(t *testing.T) {
	_, h := ledGroup(t, 2)
	n, transport := h.life.node, new(recorder)
	n.cfg.Transport = transport
	before := n.Stats().DroppedMessages
	h.publish(10)
	h.barrier()
	h.n.run()
	require.Equal(t, []peer.Lane{peer.Data, peer.Control}, transport.lanes)
	require.Equal(t, before+2, n.Stats().DroppedMessages)
}

func TestAnAppendThatTheTransportDropsIsSentAgainAndIsNoFailure(t *testing.T) {
	for name, size := range map[string]int{"inline": 10, "from the file": 2 * inlineBytes} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 2)
			n, reports := h.life.node, h.n.reports()
			n.cfg.Transport = new(recorder)
			h.publish(size)
			h.n.run()
			require.Equal(t, h.life.g.last, progressOf(h.life.g, 12).Next, "Raft knows that the frame did not leave")
			h.n.tell(message{kind: kindHeartbeatReply, node: 2, from: 12, term: h.w.term}, nil)
			n.cfg.Transport = h
			s.pass(2*heartbeatTicks, nil)
			require.EqualValues(t, 1, h.log.Visible().Offset)
			require.Empty(t, *reports)
		})
	}
}

func TestAFollowerWhoseLastAppendWasLostGetsItWithoutAnother(t *testing.T) {
	s, h := ledGroup(t, 2)
	h.publish(10)
	require.Equal(t, []kind{kindAppend}, h.n.takeSent())
	s.pass(2*heartbeatTicks, nil)
	require.EqualValues(t, 1, h.log.Visible().Offset)
}

func TestACommitCostsOneAppendAndOneReplyForEachFollower(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.pass(1, nil)
	count := map[kind]int{}
	h.publish(10)
	s.drain(func(_ *packet, m message) bool {
		count[m.kind]++
		return false
	})
	require.Equal(t, map[kind]int{kindAppend: 2, kindAppendReply: 2}, count)
}

func TestFollowersOfTheMetadataLearnOfACommitAtOnce(t *testing.T) {
	s, h := ledGroup(t, 3, func(cfg *GroupConfig) { cfg.OnCommit = func(uint64) {} })
	h.publish(10)
	s.drain(nil)
	require.Equal(t, h.life.g.last, s.nodes[2].g.Applicable())
}

func TestFramesThatAFollowerRefusedAreNoDamageIfTheyAreIntactOrGone(t *testing.T) {
	s, h := ledGroup(t, 3)
	last, reports := s.commit(h, 1), h.n.reports()
	refusal := message{kind: kindUnreadable, node: 2, from: 12, term: h.w.term, index: last - 1, count: 5}
	h.n.tell(refusal, nil)
	h.n.tell(refusal, nil)
	require.Len(t, h.n.jobs, 1, "a group runs one job at a time")
	s.drain(nil)
	require.NoError(t, h.life.g.Status().Err)
	require.Empty(t, *reports)

	refusal.from = 11
	s.nodes[1].tell(refusal, nil)
	require.Empty(t, s.nodes[1].jobs, "only a leader inspects its frames")
}
