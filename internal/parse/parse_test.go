package parse

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// check runs a parser on texts with their values, and on texts with a part of their error.
func check[T comparable](t *testing.T, parse func(string) (T, error), good map[string]T, bad map[string]string) {
	t.Helper()
	for text, want := range good {
		got, err := parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, want := range bad {
		_, err := parse(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestDuration(t *testing.T) {
	check(t, Duration, map[string]time.Duration{
		"0": 0, "1.5s": 1500 * time.Millisecond, ".5s": 500 * time.Millisecond, "1w": 7 * day, "30D": 30 * day, "1 day": day, "1.5d": 36 * time.Hour,
		" 1 Day 12 hours\r": 36 * time.Hour, "1H30M": 90 * time.Minute, "30m1h": 90 * time.Minute, "010s": 10 * time.Second, "1d0": day,
		"1_000us": time.Millisecond, "2\u03bcs": 2 * time.Microsecond, "5\u00a0min": 5 * time.Minute, "9223372036854775807ns": 1<<63 - 1,
		"250ms": 250 * time.Millisecond, "0s": 0, "1m30s": 90 * time.Second, "4294967296s": 1 << 32 * time.Second,
	}, map[string]string{
		"": "digit", "10": `try "10s"`, "1h30": "no unit", "1M": "minutes or months", "1 month": "vary in length", "1y": "vary in length",
		"1,5s": "comma", "-1s": "negative", "1m1d": "before the smaller", "1:30": "unexpected", "1 000s": "unexpected", "1x": "unknown unit",
		"0.1ns": "less than", "9223372036854775808ns": "292 years", "1.2.3s": "decimal point",
		"9223372037s": "292 years", "ms": "digit", "+5s": "digit",
	})
}

func TestDurationAgreesWithTheStandardLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	units := []string{"us", "µs", "ms", "s", "m", "h"}
	for range 1000 {
		text := fmt.Sprintf("%d.%d%s%d%s", r.IntN(1000), r.IntN(1000), units[r.IntN(len(units))], r.IntN(100), units[r.IntN(len(units))])
		want, err := time.ParseDuration(text)
		require.NoError(t, err)
		check(t, Duration, map[string]time.Duration{text: want}, nil)
	}
}

func TestSizeAndCount(t *testing.T) {
	check(t, Size, map[string]int64{"1.5GiB": 3 << 29, "1Gi": 1 << 30, "1G": 1 << 30, "1.5 gb": 1.5e9, "1.1k": 1126, "010": 10, "12 bytes": 12, "1EiB": 1 << 60, "2PB": 2e15},
		map[string]string{"1.5": "needs a unit", "1.000": "needs a unit", "1,5GiB": "comma", "0.0001k": "less than", "1e6": "unknown unit", "8388608Ti": "more than"})
	check(t, Count, map[string]int64{"1.5k": 1500, "1_000": 1000, "2M": 2e6},
		map[string]string{"1.000": "whole", "1.0001k": "whole", "1,000": "comma", "1Ki": "unknown unit"})
}

func TestBool(t *testing.T) {
	check(t, Bool, map[string]bool{"true": true, "ON": true, "Yes": true, "1": true, "T": true, "False": false, "off": false, "no": false, "0": false},
		map[string]string{"": "yes or no", "2": "yes or no", "maybe": "yes or no"})
}

func TestTime(t *testing.T) {
	inUTC := func(text string) (string, error) {
		at, err := Time(text)
		return at.UTC().Format(time.RFC3339Nano), err
	}
	const ten = "2026-12-26T10:00:00Z"
	check(t, inUTC, map[string]string{
		ten: ten, "@" + ten: ten, "2026-12-26 10:00": ten, "2026-12-26t10:00z": ten, "2026/12/26 10:00:00 UTC": ten, "2026-12-26 11:00+01": ten,
		"2026-12-26 15:30:00 +0530 IST": ten, "2026-12-26T5:00-05:00": ten, "2026-12-26": "2026-12-26T00:00:00Z", "@0": "1970-01-01T00:00:00Z",
		"@1798329600": "2026-12-27T00:00:00Z", "@1798329600.25": "2026-12-27T00:00:00.25Z", "@1798329600250": "2026-12-27T00:00:00.25Z",
		"2026-12-26 10:00:00,5": "2026-12-26T10:00:00.5Z",
	}, map[string]string{
		"01/02/2026": "year first", "10:00": "year first", "@20261226": "digits", "2026-12-26 10:00 CST": "zone names", "2026-12-26 10:00 PM": "24-hour",
		"2026-12-26-10:00": "after the date", "2026-12-260": "after the date", "2026-02-30": "no such date", "2026-12-26 25:00": "no such date",
	})
	check(t, Day, map[string]time.Time{"@1798329600": time.Date(2026, 12, 27, 0, 0, 0, 0, time.UTC)},
		map[string]string{ten: "not a day", "1969-12-31": "not a day", "2300-01-01": "not a day"})
}

func TestPath(t *testing.T) {
	env := map[string]string{"HOME": "/home/$ANN", "POD": "p0", "dir": "/d"}
	check(t, func(text string) (string, error) { return Path(text, func(name string) string { return env[name] }) },
		map[string]string{"~": "/home/$ANN", "~/x": "/home/$ANN/x", "$HOME/x": "/home/$ANN/x", "/x/${POD}a/n-$POD": "/x/p0a/n-p0", "$dir/x": "/d/x",
			"./~/x": "./~/x", "/a$b/c$": "/a$b/c$", "/$Recycle": "/$Recycle", "/$$POD": "/$POD", "/a$$b": "/a$$b"},
		map[string]string{"~ann/x": "~name", "$NONE/x": "$NONE cannot be expanded", "/${POD": "cannot be expanded", "${NONE:-/x}": "cannot be expanded"})
}
