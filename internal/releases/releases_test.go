package releases

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A build announces the level after that of the latest release, so a row with any other level would be wrong.
func TestEachReleaseHasTheNextLevel(t *testing.T) {
	for i, r := range All() {
		require.EqualValues(t, i, r.Level, r.Version)
		require.Equal(t, r, At(r.Level))
	}
	require.Equal(t, Latest(), At(Latest().Level+1))
	require.Equal(t, "0.10.0", Holdable()[0])
}
