// Package textfile reads text as editors and shells save it: UTF-8 with or without a byte order mark (BOM), or
// UTF-16 with one, and with LF, CRLF or CR line endings.
//
// Input is decoded as UTF-16 only if it starts with a BOM and is valid text: complete code units, paired
// surrogates, and no control characters other than white space and ESC. Any other input keeps its bytes.
package textfile

import (
	"bytes"
	"encoding/binary"
	"iter"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// bomUTF8 is the byte order mark of UTF-8.
const bomUTF8 = "\xef\xbb\xbf"

// Decode returns the contents of a file as UTF-8 without a BOM. Line endings are kept. The result may share
// memory with data.
func Decode(data []byte) []byte {
	if text, ok := decodeUTF16(data); ok {
		return text
	}
	return TrimBOM(data)
}

// TrimBOM removes the BOM of UTF-8 from the start of data.
func TrimBOM(data []byte) []byte { return bytes.TrimPrefix(data, []byte(bomUTF8)) }

// HasUTF16BOM reports whether data starts with a BOM of UTF-16.
func HasUTF16BOM(data []byte) bool { return utf16Order(data) != nil }

var lineEndings = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// Lines splits decoded text at every LF, CRLF and CR. As with strings.Split there is at least one line, and text
// that ends with a line ending has an empty last line.
func Lines(text []byte) []string {
	return strings.Split(WithLF(text), "\n")
}

// CutLine returns the first line of decoded text without its line ending, and the text after that. Unlike Lines it
// needs no memory for each line.
func CutLine(text []byte) (line, rest []byte) {
	for i, c := range text {
		switch {
		case c == '\n':
			return text[:i], text[i+1:]
		case c == '\r':
			return text[:i], bytes.TrimPrefix(text[i+1:], []byte("\n"))
		}
	}
	return text, nil
}

// WithLF returns decoded text with every line ending as LF.
func WithLF(text []byte) string { return lineEndings.Replace(string(text)) }

// TrimLineEnding removes one trailing LF, CRLF or CR from a line.
func TrimLineEnding(line []byte) []byte {
	return bytes.TrimSuffix(bytes.TrimSuffix(line, []byte("\n")), []byte("\r"))
}

// utf16Order returns the byte order of the UTF-16 BOM that data starts with, or nil.
func utf16Order(data []byte) binary.ByteOrder {
	switch {
	case bytes.HasPrefix(data, []byte("\xff\xfe")):
		return binary.LittleEndian
	case bytes.HasPrefix(data, []byte("\xfe\xff")):
		return binary.BigEndian
	}
	return nil
}

// decodeUTF16 converts data to UTF-8, if it is a BOM of UTF-16 followed by valid text.
func decodeUTF16(data []byte) (text []byte, ok bool) {
	order := utf16Order(data)
	if order == nil || len(data)%2 != 0 {
		return nil, false
	}
	// Counting first spares a large file the copies of a growing slice.
	size := 0
	for r := range utf16Runes(data[2:], order) {
		if utf16.IsSurrogate(r) || isBinary(r) {
			return nil, false
		}
		size += utf8.RuneLen(r)
	}
	text = make([]byte, 0, size)
	for r := range utf16Runes(data[2:], order) {
		text = utf8.AppendRune(text, r)
	}
	return text, true
}

// utf16Runes yields the characters of complete code units. An unpaired surrogate is yielded as it is.
func utf16Runes(units []byte, order binary.ByteOrder) iter.Seq[rune] {
	return func(yield func(rune) bool) {
		for i := 0; i < len(units); i += 2 {
			r := rune(order.Uint16(units[i:]))
			if utf16.IsSurrogate(r) && i+2 < len(units) {
				if pair := utf16.DecodeRune(r, rune(order.Uint16(units[i+2:]))); pair != unicode.ReplacementChar {
					r = pair
					i += 2
				}
			}
			if !yield(r) {
				return
			}
		}
	}
}

// isBinary reports whether r is a noncharacter, or a control character other than white space and ESC.
func isBinary(r rune) bool {
	return r < ' ' && !unicode.IsSpace(r) && r != '\x1b' || r == 0xfffe || r == 0xffff
}
