// Package parse reads durations, sizes, counts, booleans and times as people type them. The configuration, the
// environment, flags and topic settings all use it, so a value means the same everywhere.
//
// Case and surrounding white space do not matter. A form with two possible meanings is an error.
package parse

import (
	"errors"
	"math/big"
	"strings"
)

// maxDigits bounds the work for one number.
const maxDigits = 100

// ErrNegative is the error for a count, size, duration or rate with a minus sign.
var ErrNegative = errors.New("must not be negative")

// cutNumber reads the non-negative decimal number that text starts with: 12, 1_000, 1.5 or .5.
func cutNumber(text string) (n *big.Rat, digits, rest string, err error) {
	rest = strings.TrimLeft(text, "0123456789_.")
	digits = text[:len(text)-len(rest)]
	whole, fraction, _ := strings.Cut(digits, ".")
	switch {
	case strings.HasPrefix(text, "-"):
		err = ErrNegative
	case whole+fraction == "":
		err = errors.New("it does not start with a digit")
	case len(rest) > 1 && rest[0] == ',' && isDigit(rune(rest[1])):
		err = errors.New("a comma is ambiguous: use a point for decimals and _ for thousands")
	case strings.Contains(fraction, "."):
		err = errors.New("it has more than one decimal point")
	case strings.HasPrefix(whole, "_") || strings.HasSuffix(whole, "_") || strings.Contains(whole, "__") || strings.Contains(fraction, "_"):
		err = errors.New("an underscore must be between digits")
	case len(strings.TrimLeft(digits, "0")) > maxDigits:
		err = errors.New("too many digits")
	}
	if err != nil {
		return nil, "", "", err
	}
	n, _ = new(big.Rat).SetString("0" + strings.ReplaceAll(whole, "_", "") + "." + fraction + "0")
	return n, digits, rest, nil
}

// scale returns n times factor, rounded down, and whether that is exact.
func scale(n *big.Rat, factor int64) (product *big.Int, exact bool) {
	r := new(big.Rat).Mul(n, big.NewRat(factor, 1))
	return new(big.Int).Quo(r.Num(), r.Denom()), r.IsInt()
}

func isDigit(r rune) bool { return r >= '0' && r <= '9' }
