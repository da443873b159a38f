//go:build !skiplong

package queues

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMomentsAreRelativeOrAbsolute(t *testing.T) {
	now := time.Date(2026, 11, 30, 10, 0, 0, 0, time.UTC)
	for text, want := range map[string]time.Time{
		"+10m": now.Add(10 * time.Minute), "+1d": now.AddDate(0, 0, 1), "+0": now,
		"2026-11-30T10:05Z": now.Add(5 * time.Minute), "@2026-11-30T10:05": now.Add(5 * time.Minute), "2026-12-01": time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC),
		"2020-01-01T00:00:00+01:00": time.Date(2019, 12, 31, 23, 0, 0, 0, time.UTC), "1796000000000000000ns": time.Unix(1_796_000_000, 0),
	} {
		got, err := ParseMoment(text, now)
		require.NoError(t, err, text)
		require.True(t, want.Equal(got), "%s: %s", text, got)
	}
	for _, text := range []string{"", "+", "+10", "-10m", "soon", "10m", "@", "1066-01-01", "3000-01-01"} {
		_, err := ParseMoment(text, now)
		require.Error(t, err, text)
	}
}

func TestFutureTimesInTextAndJSON(t *testing.T) {
	now := time.Unix(1_796_000_000, 0)
	u := Until{uint64(now.Add(8700 * time.Millisecond).UnixNano()), now}
	require.Equal(t, "8.7s", u.Text())
	b, err := u.MarshalText()
	require.NoError(t, err)
	require.Equal(t, "2026-11-30T00:53:28.7Z", string(b))
	require.Equal(t, "now", Until{1, now}.Text())
	require.Empty(t, Until{0, now}.Text())
	require.Empty(t, TimeText(0))
}
