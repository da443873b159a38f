package peer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLateAnswersExtendThePatienceForAWhile(t *testing.T) {
	var p patience
	answer := func(times, after int) {
		for range times {
			for range after {
				_, down := p.ping()
				require.False(t, down)
			}
			p.pong()
		}
	}
	silence := func() int {
		defer p.connected()
		for {
			if unanswered, down := p.ping(); down {
				return unanswered
			}
		}
	}
	answer(10, 1)
	require.Equal(t, pingsPerTimeout, silence())
	require.Equal(t, pingsPerTimeout, silence(), "a failure earns no patience")
	answer(1, 3)
	require.Equal(t, 9, silence())
	answer(1, 9)
	answer(1, 27)
	require.Equal(t, maxPatience, silence())
	answer(3*patienceHalved, 1)
	require.Equal(t, pingsPerTimeout, silence())
}
