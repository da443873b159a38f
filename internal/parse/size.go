package parse

import (
	"errors"
	"fmt"
	"math"
	"strings"
)

// sizeUnits are in lower case. A letter alone is binary, as in GNU coreutils: k = KiB, kB = 1000 bytes.
var sizeUnits = map[string]int64{
	"": 1, "b": 1, "byte": 1, "bytes": 1,
	"k": 1 << 10, "ki": 1 << 10, "kib": 1 << 10, "kb": 1e3,
	"m": 1 << 20, "mi": 1 << 20, "mib": 1 << 20, "mb": 1e6,
	"g": 1 << 30, "gi": 1 << 30, "gib": 1 << 30, "gb": 1e9,
	"t": 1 << 40, "ti": 1 << 40, "tib": 1 << 40, "tb": 1e12,
	"p": 1 << 50, "pi": 1 << 50, "pib": 1 << 50, "pb": 1e15,
	"e": 1 << 60, "ei": 1 << 60, "eib": 1 << 60, "eb": 1e18,
}

var countUnits = map[string]int64{"": 1, "k": 1e3, "m": 1e6, "g": 1e9, "b": 1e9}

// Size reads a number of bytes: 4096, 1_000_000, 64k, 1Gi, 1.5GiB, 1 GB. A fraction needs a unit larger than a
// byte and is rounded down to whole bytes, but never to 0, which often means "no limit".
func Size(text string) (int64, error) {
	n, digits, rest, err := cutNumber(strings.TrimSpace(text))
	if errors.Is(err, ErrNegative) {
		return 0, ErrNegative
	}
	if err != nil {
		return 0, fmt.Errorf(`not a size (%w; write it as "1GiB")`, err)
	}
	unit := strings.ToLower(strings.TrimSpace(rest))
	factor := sizeUnits[unit]
	if factor == 0 {
		if len(unit) <= len("kibs") && strings.IndexAny(unit, "kmgt") == 0 {
			return 0, fmt.Errorf("not a size (unknown unit %q; try %q)", rest, digits+strings.ToUpper(unit[:1])+"iB")
		}
		return 0, fmt.Errorf(`not a size (unknown unit %q; write it as "1GiB")`, rest)
	}
	size, _ := scale(n, factor)
	switch {
	case factor == 1 && strings.Contains(digits, "."):
		return 0, fmt.Errorf(`not a size (a decimal point needs a unit, as in "1.5GiB"; use _ for thousands)`)
	case size.Sign() == 0 && n.Sign() != 0:
		return 0, fmt.Errorf("not a size (less than one byte)")
	case !size.IsInt64():
		return 0, fmt.Errorf("not a size (more than %d)", int64(math.MaxInt64))
	}
	return size.Int64(), nil
}

// Count reads a whole number: 1000, 1_000_000, 10k, 1.5M. Units are powers of ten.
func Count(text string) (int64, error) {
	const example = `write it as "1_000_000" or "1M"`
	n, digits, rest, err := cutNumber(strings.TrimSpace(text))
	if errors.Is(err, ErrNegative) {
		return 0, ErrNegative
	}
	if err != nil {
		return 0, fmt.Errorf("not a number (%w; %s)", err, example)
	}
	factor := countUnits[strings.ToLower(strings.TrimSpace(rest))]
	count, exact := scale(n, factor)
	switch {
	case factor == 0:
		return 0, fmt.Errorf("not a number (unknown unit %q; %s)", rest, example)
	case !exact || factor == 1 && strings.Contains(digits, "."):
		return 0, fmt.Errorf("not a whole number (%s)", example)
	case !count.IsInt64():
		return 0, fmt.Errorf("not a number (more than %d)", int64(math.MaxInt64))
	}
	return count.Int64(), nil
}
