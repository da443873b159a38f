package serve

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdleSegmentsFitTheOpenFileLimit(t *testing.T) {
	require.Equal(t, 16, roomForIdleSegments(256))
	require.Zero(t, roomForIdleSegments(65_536))
	require.Zero(t, roomForIdleSegments(0))
}

func TestConnectionsLeaveDescriptorsForStorage(t *testing.T) {
	require.Equal(t, 60, roomForConnections(10_000, 120))
	require.Equal(t, 768, roomForConnections(10_000, 1024))
	require.Equal(t, 10_000, roomForConnections(10_000, 20_000))
	require.Equal(t, 15_000, roomForConnections(20_000, 20_000))
	require.Equal(t, 500, roomForConnections(500, 0))
}
