package config

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// MaxFileBytes is the largest configuration file that Load reads.
const MaxFileBytes = 1 << 20

// entry is one setting as it was written.
type entry struct {
	key     string
	value   string // without quotes and comment
	literal string // with every character as part of the value, except double quotes and a # comment in a file
	problem string // why the value cannot be read; empty if it can
	origin  Origin
}

// parseFile reads a configuration file. A line is one of
//
//	                      blank
//	# text                a comment, as is ; text
//	key = value           a comment may follow after " #", " ;", "; " or " // "
//	key = "value # \" "   a Go string, for values with #, ;, quotes or outer spaces
//	key = 'value # '      the same without escapes; typographic quotes work alike
//
// The text is UTF-8, or UTF-16 with a byte order mark; lines end with LF, CRLF or CR. A key may appear once. Keys
// and values are not checked against the table here.
func parseFile(name string, text []byte, problems *Problems) []entry {
	if len(text) > MaxFileBytes {
		problems.add(Origin{Source: SourceFile, Name: name, Line: 1}, "", "",
			fmt.Sprintf("the file has %d bytes; the limit is %d", len(text), MaxFileBytes))
		return nil
	}
	text = textfile.Decode(text)
	var entries []entry
	seen := make(map[string]int)
	for i, line := range textfile.Lines(text) {
		e := parseLine(line)
		e.origin = Origin{Source: SourceFile, Name: name, Line: i + 1}
		switch {
		case e.problem != "" && strings.Contains(line, "\x00"):
			problems.add(e.origin, "", "", "the file has NUL bytes: it is binary, UTF-32, damaged UTF-16 or UTF-16 without a byte order mark; save it as UTF-8")
			return entries
		case e.problem != "" && e.literal == "":
			// An entry with a literal text is kept despite its problem, because that text may be a path in use; see
			// resolvePath.
			problems.add(e.origin, e.key, e.value, e.problem)
		// The line is blank or a comment.
		case e.key == "":
		case seen[e.key] != 0:
			problems.add(e.origin, e.key, e.value, fmt.Sprintf("set twice (first on line %d)", seen[e.key]))
		default:
			seen[e.key] = e.origin.Line
			entries = append(entries, e)
		}
	}
	return entries
}

// parseLine parses one line of a configuration file, and returns the zero entry for a blank line or a comment. A
// malformed line gives an entry with a problem. The entry also keeps the value's literal text, because a path that was
// written that way may already hold data; see resolvePath.
func parseLine(line string) entry {
	line = strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")) // concatenated files have a byte order mark each
	if line == "" || line[0] == '#' || line[0] == ';' {
		return entry{}
	}
	if line[0] == '[' {
		return entry{problem: fmt.Sprintf("%q: sections are not supported; write the full key on each line, as in \"listen.client = …\"", shorten(line))}
	}
	key, text, found := strings.Cut(line, "=")
	key, text = strings.TrimSpace(key), strings.TrimSpace(text)
	if k := lookup(strings.ToLower(key)); k != nil {
		key = k.Name
	}
	e := entry{key: key, literal: textfile.CutComment(text)}
	e.value, e.problem = textfile.ParseValue(text)
	switch {
	case !utf8.ValidString(key) || !utf8.ValidString(e.value) && !utf8.ValidString(text):
		return entry{problem: "the line is not UTF-8; save the file as UTF-8"}
	case !found:
		return entry{key: shorten(key), problem: "missing \"=\"; expected \"key = value\""}
	case key == "" || strings.ContainsFunc(key, notInKey):
		return entry{problem: fmt.Sprintf("%q is not a key (a-z 0-9 . _)%s", shorten(key), didYouMean(shorten(key), keyNames()))}
	// The value is a valid Go string, so its literal text is the text without quotes.
	case e.problem == "" && text != "" && text[0] == '"':
		e.literal = e.value
	}
	return e
}

// notInKey reports whether r is a character that the name of a key cannot have.
func notInKey(r rune) bool {
	return (r < 'a' || r > 'z') && (r < '0' || r > '9') && !strings.ContainsRune("._-", r)
}
