package delaystate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// What comes all the time is worked off as it comes, however much the steps take: a pause in proportion to them would
// bound how many messages can be due in a second. A burst leaves time for other work.
func TestPaceSlowsOnlyBursts(t *testing.T) {
	var p Pace
	step := func(full bool) time.Duration {
		p.Full = full
		return p.End(time.Millisecond)
	}
	for range 10 * burstSteps {
		require.Equal(t, ShortestPause, step(false))
	}
	for range 3 {
		for range burstSteps - 1 {
			require.Equal(t, ShortestPause, step(true))
		}
		require.Equal(t, ShortestPause, step(false), "it was a moment's")
	}
	for range burstSteps - 1 {
		step(true)
	}
	require.Equal(t, pauseFactor*time.Millisecond, step(true))
	p.Full = true
	require.Equal(t, LongestPause, p.End(time.Second))
	require.Equal(t, ShortestPause, step(false))
	p.Crowd = true
	require.Equal(t, pauseFactor*time.Millisecond, p.End(time.Millisecond))
}
