package parse

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"
	"unicode"
)

const day = 24 * time.Hour

// Duration reads 0 or a sum of numbers with units: 250ms, 1.5s, 1h30m, 30D, 1w, "1 day 12 hours". A day is 24
// hours. Weeks and days come before smaller units. M means minutes only after hours, since it often means months.
func Duration(text string) (time.Duration, error) {
	if d, ok := plainDuration(text); ok {
		return d, nil
	}
	d, err := sumDuration(strings.TrimSpace(text))
	if errors.Is(err, ErrNegative) {
		return 0, ErrNegative
	}
	if err != nil {
		return 0, fmt.Errorf("not a duration (%w)", err)
	}
	return d, nil
}

// plainDuration is a fast path of Duration for whole milliseconds or seconds, such as the wait of each HTTP receive. It
// avoids the big numbers of the general parser. ok is false for any other text.
func plainDuration(text string) (d time.Duration, ok bool) {
	unit := time.Millisecond
	digits, found := strings.CutSuffix(text, "ms")
	if !found {
		unit = time.Second
		digits, found = strings.CutSuffix(text, "s")
	}
	n, err := strconv.ParseUint(digits, 10, 32) // so that the product fits
	return time.Duration(n) * unit, found && err == nil
}

// sumDuration adds up the terms of a duration, each a number with a unit. It uses exact arithmetic, so that fractions
// are not rounded and an overflow is noticed. Its errors say how to correct the text.
func sumDuration(text string) (time.Duration, error) {
	// positive says that some term is above 0, and previous is the unit of the term before.
	total, positive := new(big.Int), false
	previous := time.Duration(math.MaxInt64)
	// A bare 0 needs no unit.
	for rest := text; rest != "0"; {
		n, _, after, err := cutNumber(rest)
		if err != nil {
			return 0, fmt.Errorf(`%w; write it as "30s" or "7d"`, err)
		}
		after = strings.TrimSpace(after)
		rest = strings.TrimLeftFunc(after, unicode.IsLetter)
		name := after[:len(after)-len(rest)]
		unit := durationUnit(name)
		switch {
		case after == "":
			return 0, fmt.Errorf("no unit; try %q", text+"s")
		case name == "":
			return 0, fmt.Errorf(`unexpected %q after a number; write it as "1h30m"`, after)
		case name == "M" && previous != time.Hour:
			// After hours, as in 1H30M, it can only mean minutes.
			return 0, errors.New(`"M" could mean minutes or months; write m for minutes, or a number of days`)
		case unit == 0 && (strings.HasPrefix(strings.ToLower(name), "mo") || strings.HasPrefix(strings.ToLower(name), "y")):
			return 0, errors.New(`months and years vary in length; write days, as in "30d" or "365d"`)
		case unit == 0:
			return 0, fmt.Errorf("unknown unit %q; units are ns us ms s m h d w", name)
		case unit >= day && unit >= previous:
			return 0, fmt.Errorf("unit %q must come once, before the smaller ones", name)
		}
		term, _ := scale(n, int64(unit))
		if !total.Add(total, term).IsInt64() {
			return 0, errors.New("more than 292 years")
		}
		previous, positive = unit, positive || n.Sign() > 0
		if rest = strings.TrimSpace(rest); rest == "" {
			break
		}
	}
	// Do not round a duration down to 0, which often has a meaning of its own.
	if positive && total.Sign() == 0 {
		return 0, errors.New("less than one nanosecond")
	}
	return time.Duration(total.Int64()), nil
}

// durationUnit returns 0 for an unknown unit.
func durationUnit(name string) time.Duration {
	switch strings.ToLower(name) {
	case "ns", "nsec", "nanosecond", "nanoseconds":
		return time.Nanosecond
	case "us", "\u00b5s", "\u03bcs", "usec", "microsecond", "microseconds":
		return time.Microsecond
	case "ms", "msec", "msecs", "millis", "millisecond", "milliseconds":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "day", "days":
		return day
	case "w", "wk", "wks", "week", "weeks":
		return 7 * day
	}
	return 0
}

// FormatDuration writes a non-negative d so that Duration reads the same duration, with as few units as that takes.
func FormatDuration(d time.Duration) string {
	if d == 0 {
		return "0"
	}
	var b strings.Builder
	for _, name := range []string{"d", "h", "m", "s", "ms", "us", "ns"} {
		unit := durationUnit(name)
		if n := d / unit; n > 0 {
			b.WriteString(strconv.FormatInt(int64(n), 10) + name)
			d -= n * unit
		}
	}
	return b.String()
}
