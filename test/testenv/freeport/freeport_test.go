package freeport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPortsAreDistinctAndBelowTheEphemeralRange(t *testing.T) {
	const firstEphemeral = 32768 // Linux's default; other systems begin later
	seen := make(map[int]bool)
	for range 200 {
		port, err := Next("127.0.0.1")
		require.NoError(t, err)
		require.Less(t, port, firstEphemeral)
		require.False(t, seen[port], "port %d", port)
		seen[port] = true
	}
}
