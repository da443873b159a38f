package record

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// Format is a compiled -f format string.
type Format struct {
	// Safe escapes invalid text and control characters, so that a message cannot control the terminal.
	Safe bool

	pieces []formatPiece
}

// formatPiece appends one part of a format.
type formatPiece func(dst []byte, f *Format, p *Placed) []byte

// Placed is a record and where it comes from.
type Placed struct {
	Topic     string
	Partition uint32
	Attempt   int // of a queue; 0 = none
	*protocol.Record
}

// ParseFormat compiles a format, whose letters the help of consume explains.
//
// Errors: an unknown letter, modifier or escape, with the valid alternatives.
func ParseFormat(text string) (*Format, error) {
	f := &Format{}
	literal := []byte(nil)
	flush := func() {
		if len(literal) > 0 {
			fixed := literal
			f.pieces = append(f.pieces, func(dst []byte, _ *Format, _ *Placed) []byte { return append(dst, fixed...) })
			literal = nil
		}
	}
	for i := 0; i < len(text); {
		switch c := text[i]; {
		case c == '\\':
			b, n, err := unescape(text[i:])
			if err != nil {
				return nil, err
			}
			literal = append(literal, b)
			i += n
		case c == '%' && strings.HasPrefix(text[i:], "%%"):
			literal = append(literal, '%')
			i += 2
		case c == '%':
			piece, n, err := parseVerb(text[i:])
			if err != nil {
				return nil, err
			}
			flush()
			f.pieces = append(f.pieces, piece)
			i += n
		default:
			literal = append(literal, c)
			i++
		}
	}
	flush()
	return f, nil
}

// Append appends a formatted record.
func (f *Format) Append(dst []byte, p *Placed) []byte {
	for _, piece := range f.pieces {
		dst = piece(dst, f, p)
	}
	return dst
}

// unescape reads the escape at the start of text and returns its byte and length.
func unescape(text string) (b byte, n int, err error) {
	if len(text) < 2 {
		return 0, 0, fmt.Errorf(`format ends in \`)
	}
	switch text[1] {
	case 'n':
		return '\n', 2, nil
	case 't':
		return '\t', 2, nil
	case 'r':
		return '\r', 2, nil
	case '0':
		return 0, 2, nil
	case '\\':
		return '\\', 2, nil
	case 'x':
		if len(text) >= 4 {
			if v, err := strconv.ParseUint(text[2:4], 16, 8); err == nil {
				return byte(v), 4, nil
			}
		}
	}
	return 0, 0, fmt.Errorf("format: %q is not an escape; use \\n \\t \\r \\0 \\\\ \\xHH", text[:2])
}

// formatVerbs lists the modifiers of each format letter. The first is the default.
var formatVerbs = map[byte][]string{
	'a': {""}, 't': {""}, 'p': {""}, 'o': {""}, 'K': {""}, 'S': {""},
	'k': {"", "hex", "base64", "json"}, 's': {"", "hex", "base64", "json"}, 'v': {"", "hex", "base64", "json"},
	'h': {"", "hex", "base64", "json"}, 'd': {"rfc3339", "unix", "ns"},
}

// parseVerb reads %x or %x{modifier} at the start of text.
func parseVerb(text string) (piece formatPiece, n int, err error) {
	if len(text) < 2 {
		return nil, 0, fmt.Errorf("format ends in %%; write %%%% for a percent sign")
	}
	modifiers, ok := formatVerbs[text[1]]
	if !ok {
		return nil, 0, fmt.Errorf("format: unknown %q; there are %s", text[:2], parse.FormatLetters)
	}
	modifier, n := modifiers[0], 2
	if strings.HasPrefix(text[2:], "{") {
		end := strings.IndexByte(text, '}')
		if end < 0 {
			return nil, 0, fmt.Errorf("format: %q has no }", text)
		}
		modifier, n = text[3:end], end+1
		if modifier == "" || !slices.Contains(modifiers, modifier) {
			named := slices.DeleteFunc(slices.Clone(modifiers), func(m string) bool { return m == "" })
			if len(named) == 0 {
				return nil, 0, fmt.Errorf("format: %s takes nothing in braces", text[:2])
			}
			return nil, 0, fmt.Errorf("format: %s takes {%s}, not {%s}%s", text[:2], strings.Join(named, "}, {"), modifier, cli.Suggestion(modifier, named, ""))
		}
	}
	return verbPiece(text[1], modifier), n, nil
}

// verbPiece returns the function that appends the value of a format verb, such as %o. parseVerb has checked the letter
// and the modifier.
func verbPiece(letter byte, modifier string) formatPiece {
	switch letter {
	case 't':
		return func(dst []byte, _ *Format, p *Placed) []byte { return append(dst, p.Topic...) }
	case 'p':
		return func(dst []byte, _ *Format, p *Placed) []byte {
			return strconv.AppendUint(dst, uint64(p.Partition), 10)
		}
	case 'a':
		return func(dst []byte, _ *Format, p *Placed) []byte {
			return strconv.AppendInt(dst, int64(p.Attempt), 10)
		}
	case 'o':
		return func(dst []byte, _ *Format, p *Placed) []byte {
			return strconv.AppendUint(dst, p.Offset, 10)
		}
	case 'K':
		return func(dst []byte, _ *Format, p *Placed) []byte { return appendLength(dst, p.Key) }
	case 'S':
		return func(dst []byte, _ *Format, p *Placed) []byte { return appendLength(dst, p.Value) }
	case 'k':
		return func(dst []byte, f *Format, p *Placed) []byte { return f.appendBytes(dst, p.Key, modifier) }
	case 's', 'v':
		return func(dst []byte, f *Format, p *Placed) []byte {
			return f.appendBytes(dst, p.Value, modifier)
		}
	case 'h':
		return func(dst []byte, f *Format, p *Placed) []byte {
			return f.appendHeaders(dst, p.Headers, modifier)
		}
	case 'd':
		return func(dst []byte, _ *Format, p *Placed) []byte { return appendTime(dst, p.Record, modifier) }
	}
	panic("record: format verb without a piece: " + string(letter))
}

func appendLength(dst, b []byte) []byte {
	if b == nil {
		return append(dst, "-1"...)
	}
	return strconv.AppendInt(dst, int64(len(b)), 10)
}

func appendTime(dst []byte, r *protocol.Record, modifier string) []byte {
	switch modifier {
	case "unix":
		return strconv.AppendUint(dst, r.Timestamp/uint64(time.Second), 10)
	case "ns":
		return strconv.AppendUint(dst, r.Timestamp, 10)
	}
	return append(dst, RFC3339(r.Timestamp)...)
}

// appendHeaders appends headers as JSON, or else as NAME=VALUE pairs separated by commas, with the modifier applied to
// the values.
func (f *Format) appendHeaders(dst []byte, headers protocol.Headers, modifier string) []byte {
	if modifier == "json" {
		return f.escapeFrom(len(dst), AppendHeadersJSON(dst, headers))
	}
	first := true
	for name, value, rest, ok := headers.Next(); ok; name, value, rest, ok = rest.Next() {
		if !first {
			dst = append(dst, ',')
		}
		first = false
		dst = f.appendBytes(dst, name, "")
		dst = f.appendBytes(append(dst, '='), value, modifier)
	}
	return dst
}

// appendBytes appends bytes in the encoding that modifier names. Without one they are appended unchanged, or made safe
// for a terminal if f.Safe is set.
func (f *Format) appendBytes(dst, b []byte, modifier string) []byte {
	switch modifier {
	case "hex":
		return hex.AppendEncode(dst, b)
	case "base64":
		return base64.StdEncoding.AppendEncode(dst, b)
	case "json":
		if b == nil {
			return append(dst, "null"...)
		}
		return f.escapeFrom(len(dst), AppendJSONString(dst, b))
	}
	if f.Safe {
		return appendSafe(dst, b)
	}
	return append(dst, b...)
}

// escapeFrom makes the JSON text in b[from:] safe for a terminal if f.Safe is set. JSON encoding alone leaves some
// control characters unescaped.
func (f *Format) escapeFrom(from int, b []byte) []byte {
	if !f.Safe {
		return b
	}
	return display.Append(b[:from], slices.Clone(b[from:]))
}

// appendSafe escapes invalid bytes and control characters other than newlines and tabs, so that a message cannot
// control the terminal. Binary data is written in hex.
func appendSafe(dst, b []byte) []byte {
	if !utf8.Valid(b) && !mostlyText(b) {
		dst = append(dst, "0x"...)
		return hex.AppendEncode(dst, b)
	}
	for len(b) > 0 {
		i := slices.IndexFunc(b, func(c byte) bool { return c == '\n' || c == '\t' })
		if i < 0 {
			i = len(b)
		}
		dst = append(dst, cli.Printable(string(b[:i]))...)
		if i < len(b) {
			dst = append(dst, b[i])
			i++
		}
		b = b[i:]
	}
	return dst
}

// mostlyText reports whether bytes that are not UTF-8 are easier to read as text with escapes than in hex.
func mostlyText(b []byte) bool {
	text := 0
	for _, c := range b {
		if c >= 0x20 && c < 0x7F {
			text++
		}
	}
	return text*4 >= len(b)*3
}
