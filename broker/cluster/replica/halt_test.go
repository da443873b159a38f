package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A quiet group gets no ticks, so it would never notice that it has no leader after a restart.
func TestHaltedGroupIsNoLongerQuiet(t *testing.T) {
	var g Group
	g.timing.quiet, g.timing.offer = true, 7
	g.halt()
	require.False(t, g.timing.quiet)
	require.Zero(t, g.timing.offer)
}
