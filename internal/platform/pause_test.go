package platform

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSuspensionIsRecentFromBeforeTheFirstTickUntilRecovery(t *testing.T) {
	var d PauseDetector
	now := time.Unix(1e9, 0)
	require.False(t, d.Recent(now))
	d.Tick(now)
	require.False(t, d.Recent(now.Add(maxGap)))
	now = now.Add(time.Minute)
	for range PauseRecovery / interval {
		require.True(t, d.Recent(now))
		d.Tick(now)
		now = now.Add(interval)
	}
	require.False(t, d.Recent(now))
}
