package config

import (
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/parse"
)

type unit struct {
	name   string
	factor int64
}

// ParseSize reads a number of bytes: 4096, 64k, 8MiB, 1Gi, 1.5GB, 1_000_000. Units do not depend on case; a letter
// alone is binary. A fraction is rounded down to whole bytes.
//
// Errors: text that is not a non-negative number with a known unit, or that is more than 2^63-1 bytes.
func ParseSize(text string) (int64, error) { return parse.Size(text) }

// ParseCount reads a whole number: 1000, 1_000_000, 10k, 1.5M. Units are powers of ten and do not depend on case.
//
// Errors: as ParseSize.
func ParseCount(text string) (int64, error) { return parse.Count(text) }

// ParseDuration reads 250ms, 1.5s, 1h30m, 7d, 2w, "1 day" or 0. Units are ns to w or their names; a day is 24 hours.
//
// Errors: anything else, a number without a unit, more than 292 years.
func ParseDuration(text string) (time.Duration, error) { return parse.Duration(text) }

// FormatSize writes n so that ParseSize reads the same number, with the
// largest binary unit that divides it.
func FormatSize(n int64) string {
	for _, u := range []unit{{"TiB", tib}, {"GiB", gib}, {"MiB", mib}, {"KiB", kib}} {
		if n != 0 && n%u.factor == 0 {
			return strconv.FormatInt(n/u.factor, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}

// FormatDuration writes a non-negative d so that ParseDuration reads the same
// duration, with as few units as that takes.
func FormatDuration(d time.Duration) string { return parse.FormatDuration(d) }

func formatNanoseconds(n int64) string { return FormatDuration(time.Duration(n)) }
