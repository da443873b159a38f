package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A quiet leader repeats nothing for quietTicks.
func TestWorkWakesAQuietLeader(t *testing.T) {
	for name, work := range map[string]func(*simHost){
		"append":    func(h *simHost) { h.publish(10) },
		"barrier":   (*simHost).barrier,
		"new files": func(h *simHost) { h.w.FilesChanged() },
		"transfer":  func(h *simHost) { h.n.s.transferTo(h.n.s.nodes[1]) },
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				h := s.serving(1, nil)
				s.goQuiet()
				work(h)
				h.n.run()
				require.False(t, h.life.g.Status().Quiet)
			})
		})
	}
}

func TestALeaderAnnouncesItsFilesBeforeItGoesQuiet(t *testing.T) {
	script(t, 3, func(s *sim) {
		n := s.nodes[0]
		for range 10 * idleTicks { // no job runs, so Lead does not return
			for _, n := range s.nodes {
				n.flushLog()
				n.flushState()
			}
			n.node.tick()
			s.exchange()
			require.False(t, n.g.timing.quiet)
		}
		require.True(t, n.g.established())
		s.goQuiet()
		require.Equal(t, filesVersion{n.g.state.Term, n.g.lead.filesVersion}, s.nodes[1].g.files.announced)
	})
}

func TestAFollowerThatAcknowledgesAppendsGetsNoHeartbeat(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		heartbeats := map[uint64]int{}
		framesForThree := func(_ *packet, m message) bool {
			if m.kind == kindHeartbeat {
				heartbeats[m.to]++
			}
			return m.kind == kindAppend && m.to == 13
		}
		for range 2 * heartbeatTicks {
			h.publish(10)
			s.drain(framesForThree)
			s.pass(1, framesForThree)
		}
		require.Zero(t, heartbeats[12])
		require.Contains(t, []int{1, 2}, heartbeats[13])
	})
}
