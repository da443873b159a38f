package display

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// Append appends text with control characters (C0 except line feed and tab, DEL, C1), bidirectional controls and
// Unicode line separators written as \u001b, and bytes that are not UTF-8 as \xff. Applied to JSON it yields JSON
// of the same value.
func Append(dst, text []byte) []byte {
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		switch {
		case r == utf8.RuneError && size == 1:
			dst = fmt.Appendf(dst, `\x%02x`, text[0])
		case needsEscape(r):
			dst = fmt.Appendf(dst, `\u%04x`, r)
		default:
			dst = append(dst, text[:size]...)
		}
		text = text[size:]
	}
	return dst
}

// Escape is Append for a string. It does not allocate for text that needs no escape.
func Escape(text string) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, needsEscape) {
		return text
	}
	return string(Append(nil, []byte(text)))
}

// needsEscape reports whether a terminal or log viewer would act on r instead of showing it. Line feeds and tabs are allowed.
func needsEscape(r rune) bool {
	if r <= unicode.MaxLatin1 {
		return unicode.IsControl(r) && r != '\n' && r != '\t'
	}
	return unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// Writer escapes what is written to it as Append does, with one write for each write. A character that is split
// over two writes waits for its end.
//
// Ownership: safe for concurrent use.
type Writer struct {
	next io.Writer

	mu      sync.Mutex
	partial []byte // guarded by mu: at most three bytes
	buf     []byte // guarded by mu
}

// NewWriter returns a Writer in front of next.
func NewWriter(next io.Writer) *Writer { return &Writer{next: next} }

// Write escapes p and writes it. An incomplete UTF-8 character at the end is kept for the next call, so that it is not
// escaped as invalid bytes.
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	text := p
	if len(w.partial) > 0 {
		text = append(w.partial, p...)
	}
	whole := len(text)
	for i := max(0, len(text)-utf8.UTFMax+1); i < len(text); i++ {
		if !utf8.FullRune(text[i:]) {
			whole = i
			break
		}
	}
	w.buf = Append(w.buf[:0], text[:whole])
	w.partial = append([]byte(nil), text[whole:]...)
	if _, err := w.next.Write(w.buf); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Raw returns the writer behind a Writer, and any other writer as it is. It is for the program's own control sequences.
func Raw(w io.Writer) io.Writer {
	if escaping, ok := w.(*Writer); ok {
		return escaping.next
	}
	return w
}

// inert is a signed decimal number, or the dash that stands for none.
var inert = regexp.MustCompile(`^([+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?|-)$`)

// IsFormula reports whether a spreadsheet could evaluate a CSV cell: it is not a number, and begins with a tab or a
// carriage return or, after any white space, with = + - @ or one of their full-width forms.
func IsFormula(cell string) bool {
	if strings.HasPrefix(cell, "\t") || strings.HasPrefix(cell, "\r") {
		return true
	}
	first, _ := utf8.DecodeRuneInString(strings.TrimLeftFunc(cell, unicode.IsSpace))
	return strings.ContainsRune("=+-@＝＋－＠", first) && !inert.MatchString(cell)
}
