package jsonschema

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/bits"
)

const (
	maxExponentDigits = 18 // an exponent plus a number's length fits an int64
	maxDivisorDigits  = 19 // the digits of multipleOf fit a uint64
)

// A decimal is an exact number: sign × 0.digits × 10^exponent. The digits are
// head and then tail, without leading or trailing zeros. They refer to the
// number's text, so no operation depends on the size of the exponent.
type decimal struct {
	sign       int
	head, tail []byte
	exponent   int64
}

// parseDecimal converts the text of a number that the parser has accepted. It strips leading and trailing zeros, so
// that equal numbers get equal digits and exponents.
func parseDecimal(text []byte) decimal {
	d := decimal{sign: 1}
	if text[0] == '-' {
		d.sign, text = -1, text[1:]
	}
	d.head, text = cutDigits(text)
	if len(text) > 0 && text[0] == '.' {
		d.tail, text = cutDigits(text[1:])
	}
	// What remains is empty or the exponent, such as e-12.
	for _, c := range text {
		if c-'0' <= 9 {
			d.exponent = d.exponent*10 + int64(c-'0')
		}
	}
	if len(text) > 0 && text[1] == '-' {
		d.exponent = -d.exponent
	}
	// head and tail are the digits before and after the point. Below 1, the zeros after the point move into the
	// exponent.
	if d.head[0] == '0' {
		digits := bytes.TrimLeft(d.tail, "0")
		d.exponent -= int64(len(d.tail) - len(digits))
		d.head, d.tail = nil, digits
	}
	d.exponent += int64(len(d.head))
	if d.tail = bytes.TrimRight(d.tail, "0"); len(d.tail) == 0 {
		d.head = bytes.TrimRight(d.head, "0")
	}
	if d.length() == 0 {
		return decimal{}
	}
	return d
}

func cutDigits(text []byte) (digits, rest []byte) {
	n := 0
	for n < len(text) && text[n]-'0' <= 9 {
		n++
	}
	return text[:n], text[n:]
}

func (d decimal) length() int { return len(d.head) + len(d.tail) }

func (d decimal) digit(i int) uint64 {
	if i < len(d.head) {
		return uint64(d.head[i] - '0')
	}
	return uint64(d.tail[i-len(d.head)] - '0')
}

// scale is the power of ten of the last digit.
func (d decimal) scale() int64 { return d.exponent - int64(d.length()) }

func (d decimal) isInteger() bool { return d.scale() >= 0 }

// compare returns -1, 0 or 1 as d is less than, equal to or greater than e. Both are normalized, so the sign decides
// first, then the exponent, and then the digits.
func (d decimal) compare(e decimal) int {
	if d.sign != e.sign {
		return cmp.Compare(d.sign, e.sign)
	}
	order := cmp.Compare(d.exponent, e.exponent)
	for i := 0; order == 0 && i < min(d.length(), e.length()); i++ {
		order = cmp.Compare(d.digit(i), e.digit(i))
	}
	return d.sign * cmp.Or(order, cmp.Compare(d.length(), e.length()))
}

// remainder treats the number's digits, followed by that many zeros, as an integer, and returns it modulo m. It works
// one digit at a time, so the integer may be of any size.
func (d decimal) remainder(zeros int, m uint64) (r uint64) {
	for i := range d.length() + zeros {
		high, low := bits.Mul64(r, 10)
		if i < d.length() {
			var carry uint64
			low, carry = bits.Add64(low, d.digit(i), 0)
			high += carry
		}
		_, r = bits.Div64(high, low, m)
	}
	return r
}

// isMultipleOf reports whether d is a whole multiple of divisor, which must be positive and have at most
// maxDivisorDigits.
func (d decimal) isMultipleOf(divisor decimal) bool {
	if d.sign == 0 {
		return true
	}
	// The divisor's digits have fewer than 64 factors of 2 or 5, so further
	// zeros change nothing.
	zeros := min(d.scale()-divisor.scale(), 64)
	return zeros >= 0 && d.remainder(int(zeros), divisor.remainder(0, 1<<64-1)) == 0
}

// appendCanonical appends an encoding of the number that is the same for equal numbers, however they were written.
func (d decimal) appendCanonical(out []byte) []byte {
	out = binary.AppendVarint(out, int64(d.sign*d.length()))
	out = binary.AppendVarint(out, d.exponent)
	return append(append(out, d.head...), d.tail...)
}
