package releases_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/releases"
)

// A build announces the level after that of the latest release, so a row with any other level would be wrong.
func TestEachReleaseHasTheNextLevel(t *testing.T) {
	for i, r := range releases.All() {
		require.EqualValues(t, i, r.Level, r.Version)
		require.Equal(t, r, releases.At(r.Level))
	}
	require.Equal(t, releases.Latest(), releases.At(releases.Latest().Level+1))
	require.Equal(t, "0.10.0", releases.Holdable()[0])
}
