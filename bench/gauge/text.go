package gauge

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
)

// Text writes the percentiles.
func (l Latency) Text() string {
	return fmt.Sprintf("p50 %s  p90 %s  p99 %s  p99.9 %s  max %s",
		MicrosText(l.P50), MicrosText(l.P90), MicrosText(l.P99), MicrosText(l.P999), MicrosText(l.Max))
}

// MicrosText writes 87 µs, 1.25 ms or 2.1 s.
func MicrosText(us float64) string {
	switch {
	case us < 9.995:
		return fmt.Sprintf("%.2f µs", us)
	case us < 999.5:
		return fmt.Sprintf("%.0f µs", us)
	case us < 999.5e3:
		return fmt.Sprintf("%.*f ms", display.Decimals(us/1e3), us/1e3)
	}
	return fmt.Sprintf("%.*f s", display.Decimals(us/1e6), us/1e6)
}

// Text writes a figure of m, one of Min, Median and Max, with its unit.
func (m *Measure) Text(figure float64) string {
	if m.Unit == UnitMicroseconds {
		return MicrosText(figure)
	}
	return CountText(figure) + "B/s"
}

// SizeText writes bytes with three digits by powers of 1024: 1.25 MiB.
func SizeText(n int64) string { return scaled(float64(n), 1024, " B", " KiB", " MiB", " GiB") }

// CountText writes a number with three digits by powers of 1000: 1.25M.
func CountText(n float64) string { return scaled(n, 1000, "", "k", "M", "G", "T") }

// scaled formats a number with three digits and a suitable unit.
func scaled(n, step float64, units ...string) string {
	i := 0
	for ; n >= step-0.5 && i < len(units)-1; i++ {
		n /= step
	}
	if i == 0 {
		return fmt.Sprintf("%.0f%s", n, units[0])
	}
	return fmt.Sprintf("%.*f%s", display.Decimals(n), n, units[i])
}
