package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
)

// ByteSize is a number of bytes: 1.2 MiB in text output, a plain number in JSON and CSV.
type ByteSize int64

// Text returns the number with its unit.
func (n ByteSize) Text() string { return HumanSize(int64(n)) }

// HumanSize writes bytes with three digits at most before the unit.
func HumanSize(n int64) string { return display.Size(n) }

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
	return fmt.Sprintf("%.*f%s", display.Decimals(value), value, units[i])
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

// HumanSpan writes a duration with about three digits.
func HumanSpan(d time.Duration) string { return display.Span(d) }
