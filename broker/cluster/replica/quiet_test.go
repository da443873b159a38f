package replica

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestALeaderStaysAwakeWhileItHasWork(t *testing.T) {
	for name, begin := range map[string]func(*sim, *simHost) (hold func(*packet, message) bool){
		"a follower lacks a frame": func(_ *sim, h *simHost) func(*packet, message) bool {
			h.publish(10)
			return framesTo(3)
		},
		"a barrier waits": func(_ *sim, h *simHost) func(*packet, message) bool {
			h.barrier()
			return func(_ *packet, m message) bool { return m.kind == kindHeartbeatReply && m.extra != 0 }
		},
		"a follower has not accepted the offer": func(*sim, *simHost) func(*packet, message) bool {
			return func(p *packet, _ message) bool { return p.from == 3 }
		},
		"it has no majority": func(s *sim, _ *simHost) func(*packet, message) bool {
			s.isolate(1)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, h := ledGroup(t, 3)
			s.goQuiet()
			h.n.do(h.life.g.wake)
			hold := begin(s, h)
			for range 3 * idleTicks {
				s.pass(1, hold)
				require.False(t, h.life.g.Status().Quiet)
			}
		})
	}
}

func TestAFollowerGoesQuietOnlyIfItHasNothingBeyondTheCommitIndex(t *testing.T) {
	s, h := ledGroup(t, 3)
	last, n := s.commit(h, 1), s.nodes[2]
	offer := message{kind: kindHeartbeat, node: 1, from: 11, term: n.g.state.Term, index: 7, commit: last - 1}
	n.tell(offer, nil)
	require.False(t, n.g.Status().Quiet)
	offer.commit = last
	n.tell(offer, nil)
	require.True(t, n.g.Status().Quiet)
	n.node.PeerChanged(2, false)
	n.run()
	require.True(t, n.g.Status().Quiet, "the other follower does not matter")
	n.node.PeerChanged(1, true)
	n.run()
	require.False(t, n.g.Status().Quiet, "messages of the leader may have been lost")
}

func TestAQuietGroupStaysQuietOnItsRareHeartbeats(t *testing.T) {
	s, _ := ledGroup(t, 3)
	s.goQuiet()
	heartbeats := 0
	for range 4 * quietTicks {
		for _, n := range s.nodes[:3] {
			n.node.tick()
			n.run()
			require.True(t, n.g.Status().Quiet)
		}
		heartbeats += len(slices.DeleteFunc(s.exchange(), func(m message) bool { return m.kind != kindHeartbeat }))
	}
	require.Equal(t, 2*4, heartbeats)
}

func TestAChangeOfANodeWithoutAMemberDoesNotWakeAGroup(t *testing.T) {
	s, h := ledGroup(t, 3)
	s.goQuiet()
	h.life.node.PeerChanged(4, false)
	h.n.run()
	require.True(t, h.life.g.Status().Quiet)
	h.life.node.PeerChanged(3, false)
	h.n.run()
	require.False(t, h.life.g.Status().Quiet)
}

func TestAQuietFollowerIsToldOfTheCommitIndexWhenItGetsAReader(t *testing.T) {
	s, h := ledGroup(t, 3)
	h.publish(10)
	s.drain(nil)
	view := s.nodes[1].g.View()
	require.Zero(t, view.Log().Visible().Offset)
	s.drain(nil)
	require.EqualValues(t, 1, view.Log().Visible().Offset)
	h.life.g.poll()
	require.Empty(t, s.exchange(), "it is told once")
}

func TestAViewEndsWhenItsReplicaIsDamagedOrStops(t *testing.T) {
	for name, end := range map[string]func(*simNode){
		"damage": func(n *simNode) { n.g.MarkDamaged(errInjected) },
		"stop":   (*simNode).stopReplica,
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := ledGroup(t, 3)
			g := s.nodes[1].g
			view := g.View()
			end(s.nodes[1])
			s.drain(nil)
			require.True(t, view.Ended())
			require.Nil(t, g.View())
		})
	}
}
