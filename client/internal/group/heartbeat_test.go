//go:build !skiplong

package group

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHeartbeatsOfMembersShareSlotsAndAreNeverLate(t *testing.T) {
	const interval = 2 * time.Second
	began := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	instants := make(map[time.Time]bool)
	for i := range 2000 {
		joined := began.Add(time.Duration(i) * time.Millisecond)
		wait := untilSlot(joined, interval)
		require.LessOrEqual(t, wait, interval)
		require.Greater(t, wait, interval-interval/heartbeatSlots)
		instants[joined.Add(wait)] = true
	}
	require.Len(t, instants, heartbeatSlots)
}
