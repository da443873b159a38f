package jsonschema

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/display"
)

// A kind is a set of JSON types.
type kind uint8

const (
	kindNull kind = 1 << iota
	kindBoolean
	kindNumber
	kindString
	kindArray
	kindObject
	kindInteger // only in the keyword "type"
	kindAny     = ^kind(0)
)

// A token is a value or a member's name. The tokens inside an array or object
// follow it, and each name is followed by its value.
type token struct {
	kind    kind
	escaped bool // its text is in document.unescaped
	// A scalar's text is [from:to]. A container has from items or members, and
	// to is the token after them.
	from, to int32
}

// A document is a parsed JSON text. Values are known by their token's index.
type document struct {
	source    []byte
	tokens    []token
	unescaped []byte
	names     []int // a stack, for sorting members
	scratch   []byte
	declared  map[string]bool // the names that a redacted path shows
}

// text returns a string's content, or another scalar as it is written.
func (d *document) text(at int) []byte {
	t := d.tokens[at]
	if t.escaped {
		return d.unescaped[t.from:t.to]
	}
	return d.source[t.from:t.to]
}

func (d *document) is(at int, k kind) bool { return d.tokens[at].kind&k != 0 }

func (d *document) count(at int) int { return int(d.tokens[at].from) }

// after returns the token that follows a value and its content.
func (d *document) after(at int) int {
	if d.is(at, kindArray|kindObject) {
		return int(d.tokens[at].to)
	}
	return at + 1
}

// children yields the position and token of each value in an array or object.
// A member's name is the token before its value.
func (d *document) children(at int) iter.Seq2[int, int] {
	return func(yield func(int, int) bool) {
		name := 0
		if d.is(at, kindObject) {
			name = 1
		}
		for i, child := 0, at+1+name; i < d.count(at) && yield(i, child); i++ {
			child = d.after(child) + name
		}
	}
}

// sortedNames returns the tokens of an object's member names, sorted by their text. To avoid allocating, they are
// pushed on the stack d.names, and the caller pops them.
func (d *document) sortedNames(at int) []int {
	top := len(d.names)
	for _, child := range d.children(at) {
		d.names = append(d.names, child-1)
	}
	slices.SortFunc(d.names[top:], func(a, b int) int { return bytes.Compare(d.text(a), d.text(b)) })
	return d.names[top:]
}

// appendCanonical appends the canonical form of a value, which is the same exactly for values that JSON Schema calls
// equal. It normalizes numbers and sorts the members of objects.
func (d *document) appendCanonical(out []byte, at int) []byte {
	out = append(out, byte(d.tokens[at].kind))
	switch d.tokens[at].kind {
	case kindNumber:
		return parseDecimal(d.text(at)).appendCanonical(out)
	case kindArray:
		for _, child := range d.children(at) {
			out = d.appendCanonical(out, child)
		}
	case kindObject:
		top := len(d.names)
		for _, name := range d.sortedNames(at) {
			out = d.appendCanonical(d.appendCanonical(out, name), name+1)
		}
		d.names = d.names[:top]
	default:
		return append(binary.AppendUvarint(out, uint64(len(d.text(at)))), d.text(at)...)
	}
	return append(out, 0)
}

const (
	maxQuotedBytes = 64
	maxPathBytes   = 256
)

var plainName = regexp.MustCompile(`^[A-Za-z_$][\w$]*$`)

// path returns the JSON path of a value, or of the member that a name begins.
func (d *document) path(target int) string { return d.pathTo(target, false) }

func (d *document) violation(f failure) *Violation {
	return &Violation{Path: d.path(f.at), Rule: f.rule, Detail: f.detail, Redacted: d.pathTo(f.at, true)}
}

// pathTo returns the JSON path of a token, by descending from the root into the child that contains it. With redact, a
// name that the schema does not declare becomes *, because it is data and must not be logged.
func (d *document) pathTo(target int, redact bool) string {
	path := "$"
	for at := 0; at < target; {
		step := ""
		for i, child := range d.children(at) {
			if target >= d.after(child) {
				continue
			}
			if d.is(at, kindArray) {
				step = fmt.Sprintf("[%d]", i)
			} else if name := d.text(child - 1); redact && !d.declared[string(name)] {
				step = ".*"
			} else if len(name) <= maxQuotedBytes && plainName.Match(name) {
				step = "." + string(name)
			} else {
				step = "[" + quote(string(name)) + "]"
			}
			at = child
			break
		}
		if len(path)+len(step) > maxPathBytes {
			return path + "..."
		}
		path += step
	}
	return path
}

// quote makes a user's text short and printable.
func quote(text string) string { return strconv.Quote(shorten(text)) }

// shorten cuts a text to maxQuotedBytes for an error message, at a character boundary.
func shorten(text string) string {
	if len(text) <= maxQuotedBytes {
		return text
	}
	return display.Clip(text, maxQuotedBytes) + "..."
}
