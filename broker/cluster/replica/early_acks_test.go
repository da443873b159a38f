package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestAHostThatAcksEarlyIsToldOfAFlushBeforeTheCommit(t *testing.T) {
	script(t, 3, func(s *sim) {
		h := s.serving(1, nil)
		flushes := 0
		h.w.SetEarlyAcks(func() { flushes++ }, nil)
		committed := h.w.Flushed()
		h.publish(10)
		s.exchange()
		require.Zero(t, flushes)

		h.n.flushLog()
		s.exchange()
		require.Equal(t, 1, flushes)
		require.Equal(t, committed+1, h.w.Flushed())
		require.NotZero(t, h.w.Uncommitted())

		s.drain(nil)
		require.Equal(t, 1, flushes)
		require.Zero(t, h.w.Uncommitted())
	})
}

func TestAHostThatAcksEarlyEndsAnOrderlyTermWithItsClosingRecord(t *testing.T) {
	for name, end := range map[string]func(*sim){
		"transfer": func(s *sim) { s.serving(2, nil) },
		"stop": func(s *sim) {
			s.nodes[0].stopReplica()
			s.drain(nil)
			s.nodes[0].startReplica()
		},
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 3, func(s *sim) {
				h := s.serving(1, nil)
				index, term, calls := h.life.g.last+1, h.w.term, 0
				h.w.SetEarlyAcks(func() {}, func() []byte {
					calls++
					return protocol.AppendControl(nil, protocol.ControlNoop, nil, []byte("last"))
				})
				end(s)
				f, err := s.nodes[1].g.log.ReadFrame(index, nil)
				require.NoError(t, err)
				require.Equal(t, "last", string(f.Body()))
				require.Equal(t, term, f.Term())
				require.Equal(t, 1, calls)
			})
		})
	}
}
