package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoryKeepsTheListingOfEachRelease(t *testing.T) {
	file := filepath.Join(t.TempDir(), "listing.txt")
	listings := []Listing{Parse("always\nback again\nwidened"), Parse("always\nlater\nwidened")}
	for len(listings) < len(Releases) {
		listings = append(listings, Parse("always\nback again\nlater"))
	}
	for i, r := range Releases {
		require.NoError(t, WriteListing(file, r, Parse("replaced")))
		require.NoError(t, WriteListing(file, r, listings[i]))
	}
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, `0.1.0 always
0.1.0..0.1.0 back again
0.3.0 back again
0.2.0 later
0.1.0..0.2.0 widened
`, string(text))

	h, err := ReadHistory(file)
	require.NoError(t, err)
	for i, r := range Releases {
		require.Equal(t, listings[i], h.Of(r), r.Version)
	}
}

func TestHistoryRefusesALineThatNoGateWouldCheck(t *testing.T) {
	for _, line := range []string{"command produce", "0.0.9 fact", "0.1.0..0.0.9 fact", "0.3.0..0.2.0 fact", "0.1.0"} {
		_, err := ParseHistory(line)
		require.ErrorContains(t, err, line)
	}
}
