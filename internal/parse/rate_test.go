package parse

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRate(t *testing.T) {
	for text, want := range map[string]string{"0": "0", "5/s": "5/s", " 5 / Second ": "5/s", "100/m": "100/m", "120/min": "2/s", "0.5/s": "30/m",
		"30/10s": "3/s", "1_000/day": "1000/d", "7/h": "7/h", "1/1m0s": "1/m", "1/7s": "12342/d", "1/500µs": "2000/s",
		"1k/h": "1000/h", "5 per second": "5/s", "1.5K Per 2 hours": "750/h", "13/w": "1/d", "14/w": "2/d", "100/w": "14/d"} {
		perDay, err := Rate(text)
		require.NoError(t, err, text)
		require.Equal(t, want, FormatRate(perDay), text)
	}
	for _, text := range []string{"", "5", "5/", "/s", "5/0", "5/0s", "0/s", "-1/s", "1/w", "5x/s", "5 per", "5/M", "1,5/s", "5/s/s", "99999999999999999/s"} {
		_, err := Rate(text)
		require.ErrorContains(t, err, "not a rate", text)
	}
}

func TestRateWarning(t *testing.T) {
	require.Contains(t, RateWarning("13/w"), "13/w (1.86/d) is rounded down to 1/d")
	for _, text := range []string{"", "0", "14/w", "1/7s"} {
		require.Empty(t, RateWarning(text), text)
	}
}
