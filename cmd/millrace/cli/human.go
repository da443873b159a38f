package cli

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/humanize"
)

// ByteSize is a number of bytes: 1.2 MiB in text output, a plain number in JSON and CSV.
type ByteSize int64

// Text returns the number with its unit.
func (n ByteSize) Text() string { return HumanSize(int64(n)) }

// HumanSize writes bytes with three digits at most before the unit.
func HumanSize(n int64) string { return humanize.Size(n) }

// HumanCount writes a rate or count with a decimal unit: 812, 476k, 1.25M.
func HumanCount(value float64) string {
	units := []string{"", "k", "M", "G", "T"}
	i := 0
	for ; value >= 999.5 && i < len(units)-1; i++ {
		value /= 1000
	}
	if i == 0 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.*f%s", humanize.Decimals(value), value, units[i])
}

// Wrap breaks text at spaces into lines of at most width bytes where words allow.
func Wrap(text string, width int) []string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(line)+1+len(word) > width {
			lines = append(lines, line)
			line = ""
		}
		if line != "" {
			line += " "
		}
		line += word
	}
	return append(lines, line)
}

// HumanSpan writes a duration with about three digits: 8.7ms, 1.25s, 2m5s, 3h4m, 7d2h.
func HumanSpan(d time.Duration) string {
	switch {
	case d < 0:
		return "-" + HumanSpan(-max(d, -math.MaxInt64))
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
