package display

import (
	"fmt"
	"math"
	"strconv"
	"time"
)

// This file writes counts, sizes and durations for messages.

type integer interface {
	~int | ~int32 | ~int64 | ~uint32 | ~uint64
}

// Count returns "1 noun" or "n nouns". The noun must form its plural with s.
func Count[N integer](n N, noun string) string {
	return fmt.Sprintf("%d %s", n, Plural(n, noun, noun+"s"))
}

// AtMost marks text, which words the upper bound n, as a bound. A bound of 0 is exact.
func AtMost[N integer](n N, text string) string {
	if n == 0 {
		return text
	}
	return "at most " + text
}

// Plural returns one if n is 1, and otherwise many. It is for verbs and irregular nouns.
func Plural[N integer](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}

// Size writes bytes with three digits at most before the unit.
func Size(n int64) string {
	value, units := float64(n), []string{"B", "KiB", "MiB", "GiB", "TiB"}
	i := 0
	for ; value >= 1024 && i < len(units)-1; i++ {
		value /= 1024
	}
	if i == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.*f %s", Decimals(value), value, units[i])
}

// Decimals returns how many decimals give a value three digits.
func Decimals(value float64) int {
	switch {
	case value >= 99.95:
		return 0
	case value >= 9.995:
		return 1
	}
	return 2
}

// Span writes a duration with about three digits: 8.7ms, 1.25s, 2m5s, 3h4m, 7d2h.
func Span(d time.Duration) string {
	switch {
	case d < 0:
		return "-" + Span(-max(d, -math.MaxInt64))
	case d == 0:
		return "0s"
	case d < time.Millisecond:
		return d.Round(time.Microsecond).String()
	case d < time.Second:
		return d.Round(100 * time.Microsecond).String()
	case d.Round(10*time.Millisecond) < time.Minute:
		return d.Round(10 * time.Millisecond).String()
	case d.Round(time.Second) < time.Hour:
		return shortSpan(d.Round(time.Second), time.Minute, "m", time.Second, "s")
	case d.Round(time.Minute) < 48*time.Hour:
		return shortSpan(d.Round(time.Minute), time.Hour, "h", time.Minute, "m")
	}
	return shortSpan(d.Round(time.Minute).Truncate(time.Hour), 24*time.Hour, "d", time.Hour, "h")
}

// shortSpan writes d in two units; the smaller one only where it is not 0.
func shortSpan(d, large time.Duration, largeName string, small time.Duration, smallName string) string {
	text := strconv.FormatInt(int64(d/large), 10) + largeName
	if rest := d % large / small; rest != 0 {
		text += strconv.FormatInt(int64(rest), 10) + smallName
	}
	return text
}
