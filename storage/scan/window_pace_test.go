package scan

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPaceKeepsItsRateAndGivesNoCreditForIdleTime(t *testing.T) {
	var p Pace
	const start = int64(time.Hour)
	now := start
	for range 1000 {
		now += int64(time.Millisecond) // the work itself
		now += int64(p.Pause(now, 100, 1000))
	}
	require.InDelta(t, 100, time.Duration(now-start).Seconds(), 1)
	now += int64(time.Hour)
	require.Zero(t, p.Pause(now, 100, 1000), "late already")
	require.Equal(t, 100*time.Millisecond, p.Pause(now, 100, 1000), "the hour is not made up for")
}

func TestPaceNeverWaitsForAClockThatWasSetBack(t *testing.T) {
	for _, back := range []time.Duration{time.Second, time.Minute, 24 * time.Hour} {
		var p Pace
		now := int64(48 * time.Hour)
		for i := range 2000 {
			if i == 1000 {
				now -= int64(back)
			}
			pause := p.Pause(now, 100, 1000)
			require.LessOrEqual(t, pause, 100*time.Millisecond, "what 100 bytes take")
			now += int64(pause)
		}
	}
}
