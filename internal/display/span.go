package display

import (
	"math"
	"strconv"
	"time"
)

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
