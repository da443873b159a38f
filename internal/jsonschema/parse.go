package jsonschema

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// A parser reads RFC 8259 JSON into a document. It also refuses what other
// parsers disagree on, since a consumer might then see a value other than the
// one validated: duplicate names, invalid UTF-8 and unpaired surrogates.
// jsontext.Decoder refuses the same, but would make validation a fifth slower.
type parser struct {
	*document
	pos       int
	violation *Violation
	duplicate int // the token of a repeated name, or 0
}

// parse replaces the document with the tokens of source, and reuses its buffers. It returns a violation if source is
// not valid JSON or exceeds a limit.
func (d *document) parse(source []byte) *Violation {
	if len(source) > maxValueBytes {
		return Whole(ruleLimit, fmt.Sprintf("larger than %d bytes", maxValueBytes))
	}
	d.source, d.tokens, d.unescaped = source, d.tokens[:0], d.unescaped[:0]
	if len(source) > countAbove { // growing the list would leave several times its size as garbage
		d.tokens = slices.Grow(d.tokens, maxTokens(source))
	}
	p := parser{document: d}
	if !p.value(0) {
		return p.violation
	}
	p.skipSpace()
	if p.pos < len(source) {
		p.expected("the end")
	} else if p.duplicate != 0 {
		return d.violation(failure{p.duplicate, ruleJSON, "the name appears twice in its object"})
	}
	return p.violation
}

// countAbove is the size of a text beyond which its tokens are counted first.
const countAbove = 16 << 10

// maxTokens returns an upper bound on the tokens of a JSON text, so that their list is allocated once. Each token but
// the first follows a separator. Separators inside strings count too, so the result is capped at one token for every
// two bytes.
func maxTokens(source []byte) int {
	n := 0
	for _, separator := range []byte(",:[{") {
		n += bytes.Count(source, []byte{separator})
	}
	return 1 + min(n, len(source)/2)
}

func (p *parser) fail(rule, problem string) bool {
	p.violation = Whole(rule, fmt.Sprintf("%s at byte %d", problem, p.pos))
	return false
}

func (p *parser) expected(what string) bool { return p.fail(ruleJSON, "not JSON: expected "+what) }

// peek returns the next byte, or 0 at the end.
func (p *parser) peek() byte {
	if p.pos < len(p.source) {
		return p.source[p.pos]
	}
	return 0
}

func (p *parser) take(c byte) bool {
	if p.peek() != c {
		return false
	}
	p.pos++
	return true
}

func (p *parser) skipSpace() {
	for c := p.peek(); c <= ' ' && (c == ' ' || c == '\n' || c == '\t' || c == '\r'); c = p.peek() {
		p.pos++
	}
}

func (p *parser) scalar(k kind, from int) bool {
	p.tokens = append(p.tokens, token{kind: k, from: int32(from), to: int32(p.pos)})
	return true
}

// value parses one JSON value of any type. Like the other parsing methods, it returns false after it has set
// p.violation.
func (p *parser) value(depth int) bool {
	p.skipSpace()
	switch p.peek() {
	case '{':
		return p.container(kindObject, '}', depth)
	case '[':
		return p.container(kindArray, ']', depth)
	case '"':
		return p.string()
	case 't':
		return p.literal(kindBoolean, "true")
	case 'f':
		return p.literal(kindBoolean, "false")
	case 'n':
		return p.literal(kindNull, "null")
	}
	return p.number()
}

func (p *parser) literal(k kind, word string) bool {
	if !bytes.HasPrefix(p.source[p.pos:], []byte(word)) {
		return p.expected("a value")
	}
	p.pos += len(word)
	return p.scalar(k, p.pos-len(word))
}

// container parses an array or object, up to its closing byte. Finding duplicate names takes a sort, so an object is
// sorted only if a cheap hash of two of its names collides.
func (p *parser) container(k kind, closer byte, depth int) bool {
	if depth == maxDepth {
		return p.fail(ruleLimit, fmt.Sprintf("nested more than %d deep", maxDepth))
	}
	at, count := len(p.tokens), 0
	p.tokens = append(p.tokens, token{kind: k})
	p.pos++
	// hashes is a set of one-byte hashes of the member names. Without a collision there is no duplicate name.
	var hashes [4]uint64
	collision := false
	for p.skipSpace(); !p.take(closer); p.skipSpace() {
		if count > 0 && !p.take(',') {
			return p.expected("a comma or " + string(closer))
		}
		if k == kindObject {
			if !p.name() {
				return false
			}
			var hash byte
			for _, c := range p.text(len(p.tokens) - 1) {
				hash = hash*31 + c
			}
			collision = collision || bitset(hashes[:]).has(int(hash))
			bitset(hashes[:]).add(int(hash))
		}
		if !p.value(depth + 1) {
			return false
		}
		count++
	}
	// The token of a container holds its number of children, and the index of the token after them.
	p.tokens[at].from, p.tokens[at].to = int32(count), int32(len(p.tokens))
	if collision {
		names := p.sortedNames(at)
		for i := 1; i < len(names) && p.duplicate == 0; i++ {
			if bytes.Equal(p.text(names[i-1]), p.text(names[i])) {
				p.duplicate = names[i]
			}
		}
		p.names = p.names[:0]
	}
	return true
}

// name parses a member's name and the colon after it.
func (p *parser) name() bool {
	p.skipSpace()
	if p.peek() != '"' {
		return p.expected("a name in double quotes")
	}
	if !p.string() {
		return false
	}
	p.skipSpace()
	return p.take(':') || p.expected("a colon")
}

// digits skips digits and returns their number.
func (p *parser) digits() int {
	from := p.pos
	for p.peek()-'0' <= 9 {
		p.pos++
	}
	return p.pos - from
}

// number checks the syntax of a number. It keeps only the text, which parseDecimal converts if a keyword needs the
// value.
func (p *parser) number() bool {
	from := p.pos
	p.take('-')
	if !p.take('0') && p.digits() == 0 {
		return p.expected("a value")
	}
	if p.take('.') && p.digits() == 0 {
		return p.expected("a digit")
	}
	if p.take('e') || p.take('E') {
		if !p.take('+') {
			p.take('-')
		}
		n := p.digits()
		if n == 0 {
			return p.expected("a digit")
		}
		if len(bytes.TrimLeft(p.source[p.pos-n:p.pos], "0")) > maxExponentDigits {
			return p.fail(ruleLimit, fmt.Sprintf("an exponent of more than %d digits", maxExponentDigits))
		}
	}
	return p.scalar(kindNumber, from)
}

// string parses a string. Without escapes, its token refers to the source. Otherwise its decoded text is appended to
// p.unescaped.
func (p *parser) string() bool {
	p.pos++
	// from is the first byte that has not been copied to p.unescaped, and start is where this string begins there.
	from, start := p.pos, len(p.unescaped)
	for {
		rest, n := p.source[p.pos:], 0
		// Skip ASCII that needs no attention. The subtraction wraps around for control characters.
		for n < len(rest) && rest[n]-' ' < utf8.RuneSelf-' ' && rest[n] != '"' && rest[n] != '\\' {
			n++
		}
		p.pos += n
		switch c := p.peek(); {
		case c == '"':
			if len(p.unescaped) == start {
				p.scalar(kindString, from)
			} else {
				p.unescaped = append(p.unescaped, p.source[from:p.pos]...)
				p.tokens = append(p.tokens, token{kindString, true, int32(start), int32(len(p.unescaped))})
			}
			p.pos++
			return true
		case c == '\\':
			r, size := unescape(p.source[p.pos:])
			if size == 0 {
				return p.fail(ruleJSON, "not JSON: an invalid escape or unpaired surrogate")
			}
			p.unescaped = utf8.AppendRune(append(p.unescaped, p.source[from:p.pos]...), r)
			p.pos += size
			from = p.pos
		case c < ' ':
			return p.expected("a closing quote")
		default:
			_, size := utf8.DecodeRune(p.source[p.pos:])
			if size == 1 {
				return p.fail(ruleJSON, "not JSON: invalid UTF-8")
			}
			p.pos += size
		}
	}
}

// unescape decodes the escape that text begins with. Its size is 0 if it is
// invalid.
func unescape(text []byte) (r rune, size int) {
	if len(text) < 2 {
		return 0, 0
	}
	if i := strings.IndexByte(`"\/bfnrt`, text[1]); i >= 0 {
		return rune("\"\\/\b\f\n\r\t"[i]), 2
	}
	r, ok := codeUnit(text)
	if !ok {
		return 0, 0
	}
	if !utf16.IsSurrogate(r) {
		return r, 6
	}
	low, _ := codeUnit(text[6:])
	if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
		return 0, 0
	}
	return r, 12
}

// codeUnit decodes \uXXXX.
func codeUnit(text []byte) (rune, bool) {
	if len(text) < 6 || text[0] != '\\' || text[1] != 'u' {
		return 0, false
	}
	unit, err := strconv.ParseUint(string(text[2:6]), 16, 16)
	return rune(unit), err == nil
}
