package wire

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

type discardingConn struct{ net.Conn }

func (discardingConn) Write(b []byte) (int, error) { return len(b), nil }

// oneRun is a Sender whose requests have one run.
type oneRun struct {
	level protocol.Level
	limit int // of the last Take
}

func (s *oneRun) Take(request []*Run, limit int, _ bool) []*Run {
	s.limit = limit
	return append(request, &Run{Handle: 1, Level: s.level})
}

func (*oneRun) Answered([]*Run) {}

func TestCallerWritesOnlyIntoAnEmptySocketBuffer(t *testing.T) {
	c := &Conn{tcp: true, wake: make(chan struct{}, 1)}
	c.ready = c.out.init(discardingConn{})
	inline := func(level protocol.Level) bool {
		s := &oneRun{level: level}
		c.Enqueue(s)
		c.Send(s, true)
		_, err := c.writeReady(writeSize)
		require.NoError(t, err)
		return s.limit == InlineSize
	}
	require.True(t, inline(protocol.LevelNone))
	require.False(t, inline(protocol.LevelWritten), "nothing shows that the broker read the first run")
	require.False(t, inline(protocol.LevelWritten), "a run is unanswered")
	c.sent = inFlightRuns{}
	require.True(t, inline(protocol.LevelWritten))
}

// At level none, only the pings show that messages go to a dead broker.
func TestConnectionThatHasPublishedDoesNotRest(t *testing.T) {
	for _, level := range []protocol.Level{protocol.LevelNone, protocol.LevelWritten} {
		c := &Conn{Hello: protocol.HelloReply{Features: protocol.FeatureRest}}
		require.True(t, c.mayPingRarely())
		c.addRequest(new(oneRun), []*Run{{Level: level, Size: 1}})
		require.False(t, c.mayPingRarely(), level)
	}
}
