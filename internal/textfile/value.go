package textfile

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file reads the quotes and comments of "key = value" lines.

// Quotes are the straight and typographic quotation marks.
const Quotes = `"'“”„‘’‚«»`

// comment finds the start of a comment other than one with #.
var comment = regexp.MustCompile(`(^|[\s\pZ]);|;([\s\pZ]|$)|(^|[\s\pZ])//[\s\pZ]`)

// ParseValue returns the value in text, which is what follows the = of a line, without its quotes and comment. Straight
// double quotes enclose a Go string with escapes, and other quotes have none. problem says what is wrong with the
// quotes, if anything.
func ParseValue(text string) (value, problem string) {
	value, rest, quoted := CutQuoted(text)
	if strings.HasPrefix(text, `"`) {
		prefix, err := strconv.QuotedPrefix(text)
		if err == nil {
			value, err = strconv.Unquote(prefix)
		}
		if err != nil {
			return text, `the closing quote is missing, or a backslash is not an escape; write \\ or use single quotes`
		}
		rest, quoted = text[len(prefix):], true
	}
	first, _ := utf8.DecodeRuneInString(text)
	switch {
	case quoted && WithoutComment(strings.TrimSpace(rest)) != "":
		return text, "a quoted value must be one string, followed by a comment at most"
	case quoted:
		return value, ""
	case strings.ContainsRune(Quotes, first):
		return text, "the closing quote is missing"
	}
	return WithoutComment(text), ""
}

// WithoutComment removes a trailing comment in any of the accepted forms: #, ; or //.
func WithoutComment(text string) string {
	text = CutComment(text)
	if at := comment.FindStringIndex(text); at != nil {
		return strings.TrimSpace(text[:at[0]])
	}
	return text
}

// CutQuoted reads a string in straight or typographic quotes, without escapes, from the start of text. Any quote of
// the same family closes it, because word processors often convert only one of the two.
func CutQuoted(text string) (value, rest string, ok bool) {
	first, size := utf8.DecodeRuneInString(text)
	for _, family := range []string{`"“”„«»`, `'‘’‚`} {
		if end := strings.IndexAny(text[size:], family); end >= 0 && strings.ContainsRune(family, first) {
			_, closing := utf8.DecodeRuneInString(text[size+end:])
			return text[size : size+end], text[size+end+closing:], true
		}
	}
	return "", "", false
}

// CutComment removes "# text" at the start of a value or after a space.
func CutComment(value string) string {
	previous := ' '
	for i, r := range value {
		if r == '#' && unicode.IsSpace(previous) {
			return strings.TrimSpace(value[:i])
		}
		previous = r
	}
	return value
}
