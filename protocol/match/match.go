// Package match parses the filter of a queue, such as type=order.refunded,payment.*. Every interface passes that text on
// unchanged, so this is its only parser.
package match

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The limits of a filter.
const (
	MaxBytes  = 16384
	MaxValues = 1024

	maxHeader = 255 // protocol.MaxHeaderName
)

// special has the characters that a filter's own syntax uses. A backslash makes them literal; see also isOptionalEscape.
const special = `,*=\ `

// Pattern is a parsed filter. It is immutable.
type Pattern struct {
	Header string

	exact, prefixes []string // sorted, without duplicates
	shorter         []int    // for each prefix, the position of the longest other one with which it begins; -1 = none
}

// Parse reads HEADER=VALUE,VALUE,... It refuses what looks like a richer syntax, because a queue that took that
// literally would silently drop every message.
func Parse(text string) (*Pattern, error) {
	switch {
	case len(text) > MaxBytes:
		return nil, fmt.Errorf("it has %d bytes, and the limit is %d", len(text), MaxBytes)
	case !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl):
		return nil, errors.New("it must be UTF-8 text without control characters")
	}
	sides := split(text, '=')
	switch {
	case len(sides) == 1:
		return nil, errors.New("it has no = between the header and its values")
	case len(sides) > 2:
		return nil, errors.New(`it has a second =, but can name only one header (a literal one is \=)`)
	}
	header, err := parseHeader(sides[0])
	if err != nil {
		return nil, err
	}
	values := split(sides[1], ',')
	if len(values) > MaxValues {
		return nil, fmt.Errorf("it has %d values, and the limit is %d", len(values), MaxValues)
	}
	p := &Pattern{Header: header}
	for i, value := range values {
		literal, isPrefix, err := parseWord(value)
		switch {
		case err != nil:
			return nil, fmt.Errorf("value %d %w", i+1, err)
		case isPrefix:
			p.prefixes = append(p.prefixes, literal)
		default:
			p.exact = append(p.exact, literal)
		}
	}
	slices.Sort(p.exact)
	slices.Sort(p.prefixes)
	p.exact, p.prefixes = slices.Compact(p.exact), slices.Compact(p.prefixes)
	p.shorter = make([]int, len(p.prefixes))
	for i, prefix := range p.prefixes {
		p.shorter[i] = p.longestPrefix([]byte(prefix), i-1)
	}
	return p, nil
}

// parseHeader returns the header name from the left side of a filter's "=". A name that ends like another operator, as
// in "!=", is refused as a likely mistake.
func parseHeader(text string) (string, error) {
	name, isPrefix, err := parseWord(text)
	switch {
	case err != nil:
		return "", fmt.Errorf("the header's name %w", err)
	case isPrefix || len(split(text, ',')) > 1:
		return "", errors.New("it can name only one header")
	case len(name) > maxHeader:
		return "", fmt.Errorf("the header's name has %d bytes, and the limit is %d", len(name), maxHeader)
	}
	if last := name[len(name)-1:]; strings.Contains("!<>~^", last) {
		return "", fmt.Errorf("it has the operator %s=, and only = is supported", last)
	}
	return name, nil
}

// split divides text at each separator that is not escaped.
func split(text string, separator byte) (parts []string) {
	start := 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case separator:
			parts = append(parts, text[start:i])
			start = i + 1
		}
	}
	return append(parts, text[start:])
}

// parseWord removes the escapes and the final * of a name or a value.
func parseWord(text string) (literal string, isPrefix bool, err error) {
	if text == "" {
		return "", false, errors.New("is empty")
	}
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		isLast := i == len(text)-1
		switch c := text[i]; {
		case c == '\\' && (isLast || strings.IndexByte(special, text[i+1]) < 0 && !isOptionalEscape(text[i:])):
			return "", false, errors.New(`has a backslash that escapes nothing (a literal one is \\)`)
		case c == '\\':
			i++
		case c == '*' && isLast:
			return b.String(), true, nil
		case c == '*':
			return "", false, errors.New(`has a * before its end (a literal one is \*)`)
		case c == ' ' && (i == 0 || isLast):
			return "", false, errors.New("begins or ends with a space")
		}
		b.WriteByte(text[i])
	}
	return b.String(), false, nil
}

// Same reports whether two texts are equal, or are filters that list the same values in any order.
func Same(a, b string) bool {
	if a == b {
		return true
	}
	p, errA := Parse(a)
	q, errB := Parse(b)
	if errA != nil || errB != nil {
		return false
	}
	return p.Header == q.Header && slices.Equal(p.exact, q.exact) && slices.Equal(p.prefixes, q.prefixes)
}
