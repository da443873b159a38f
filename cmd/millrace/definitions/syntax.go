package definitions

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file splits a file into sections and entries. Quotes and comments are those of the broker's configuration.

// maxLineBytes is far more than any value needs, and spares a wrong file the copies that parsing a line makes.
// It also bounds a document of several lines.
const maxLineBytes = 8 << 20

// maxEntries bounds a section. The longest that a broker accepts is a user with all rules.
const maxEntries = 2 * access.MaxRules

// place is a line of a file.
type place struct {
	file string
	line int
}

func (p place) String() string { return fmt.Sprintf("%s:%d", p.file, p.line) }

// problems collects mistakes, so that one run reports all of them.
type problems config.Problems

// maxProblems bounds the report on a file that is something else altogether.
const maxProblems = 100

// add records err, unless it is nil or there are maxProblems already.
func (p *problems) add(at place, err error) {
	if err != nil && len(*p) < maxProblems {
		*p = append(*p, config.Problem{Origin: config.Origin{Source: config.SourceFile, Name: at.file, Line: at.line}, Message: err.Error()})
	}
}

// texts returns each problem with its file and line.
func (p problems) texts() (list []string) {
	for _, problem := range p {
		list = append(list, fmt.Sprintf("%s: %s", place{problem.Origin.Name, problem.Origin.Line}, problem.Message))
	}
	return list
}

// failure returns an error that lists the problems, and ends with their consequence.
func (p problems) failure(consequence string) error {
	return errors.New(strings.Join(append(p.texts(), consequence), "\n"))
}

// section is a header such as [queue sales refunds], and the entries below it.
type section struct {
	at      place
	kind    string
	names   []string
	entries []entry
}

// String returns the header without its brackets.
func (s *section) String() string { return title(s.kind, s.names...) }

func title(kind string, names ...string) string {
	for _, name := range names {
		kind += " " + quoteWord(name)
	}
	return kind
}

// entry is a "key = value" line.
type entry struct {
	at    place
	key   string
	value string // without quotes and comment; for a rule, the text as it was written
}

// parseSections reads the text of a file, and passes each section to take once it is complete. It stops at maxProblems,
// so a wrong file is not read to its end.
func parseSections(file string, text []byte, found *problems, take func(*section)) {
	rest := textfile.Decode(text)
	var current *section
	hasHeader := false // that of current is valid
	finish := func() {
		if hasHeader {
			take(current)
		}
	}
	for number := 1; len(rest) > 0 && len(*found) < maxProblems; number++ {
		var raw []byte
		if raw, rest = textfile.CutLine(rest); len(raw) == 0 {
			continue
		}
		at := place{file, number}
		if len(raw) > maxLineBytes {
			found.add(at, fmt.Errorf("the line is longer than %d bytes", maxLineBytes))
			return
		}
		line := string(bytes.TrimSpace(textfile.TrimBOM(raw))) // concatenated files have a byte order mark each
		switch {
		case strings.Contains(line, "\x00"):
			found.add(at, errors.New("the file has NUL bytes; save it as UTF-8"))
			return
		case isComment(line):
		case !utf8.ValidString(line):
			found.add(at, errors.New("the line is not UTF-8; save the file as UTF-8"))
		case line[0] == '[':
			finish()
			current = &section{at: at}
			err := current.parseHeader(line)
			found.add(at, err)
			hasHeader = err == nil
		case current == nil:
			found.add(at, errors.New("expected a section first, such as [topic NAME]"))
		case len(current.entries) == maxEntries:
			found.add(current.at, fmt.Errorf("the section has more than %d settings", maxEntries))
			return
		default:
			e, extraLines, err := parseEntry(line, rest)
			for range extraLines {
				_, rest = textfile.CutLine(rest)
			}
			number += extraLines
			if err != nil {
				found.add(at, err)
				continue
			}
			e.at = at
			current.entries = append(current.entries, e)
		}
	}
	finish()
}

// isComment reports whether a text is empty, or only a comment.
func isComment(text string) bool { return textfile.WithoutComment(strings.TrimSpace(text)) == "" }

func (s *section) parseHeader(line string) error {
	words, rest, err := splitWords(line[1:], "]")
	if err != nil {
		return err
	}
	rest, closed := strings.CutPrefix(rest, "]")
	if !closed || !isComment(rest) || len(words) == 0 {
		return errors.New("expected a header such as [topic NAME] on a line of its own")
	}
	s.kind, s.names = parse.Word(words[0]), words[1:]
	return nil
}

// parseEntry reads a "key = value" line. A schema's document can continue on extraLines of the following lines.
func parseEntry(line string, following []byte) (e entry, extraLines int, err error) {
	key, text, found := strings.Cut(line, "=")
	if !found {
		return e, 0, errors.New(`missing "="; expected "key = value"`)
	}
	e.key = strings.ReplaceAll(parse.Word(key), "-", "_")
	text = strings.TrimSpace(text)
	isJSON := strings.HasPrefix(text, "{") || strings.HasPrefix(text, "[")
	switch {
	case e.key == keyAllow || e.key == keyDeny: // the words of a rule have their own quotes
		e.value = text
		return e, 0, nil
	case e.key == keyDocument && isJSON:
		e.value, extraLines, err = parseDocument(text, following)
		return e, extraLines, err
	case e.key == keyValue && isJSON: // a # in one of its strings starts no comment
		if e.value, err = leadingJSON(text); err == nil {
			return e, 0, nil
		}
	}
	var problem string
	if e.value, problem = textfile.ParseValue(text); problem != "" {
		return e, 0, fmt.Errorf("%s: %s", e.key, problem)
	}
	return e, 0, nil
}

// parseDocument reads JSON that starts in text, and ends on that line or on one of the following. If it is malformed,
// the rest of the section is skipped, so that it is reported once.
func parseDocument(text string, following []byte) (document string, extraLines int, err error) {
	// Blank lines at the end of the section cannot belong to the document, and are not copied.
	end := 0
	for rest := following; len(rest) > 0; extraLines++ {
		line, after := textfile.CutLine(rest)
		if startsSection(line) {
			break
		}
		if len(bytes.TrimSpace(line)) > 0 {
			end = len(following) - len(rest) + len(line)
		}
		rest = after
	}
	if end > maxLineBytes {
		return "", extraLines, fmt.Errorf("the document is longer than %d bytes", maxLineBytes)
	}
	if end > 0 {
		text += "\n" + textfile.WithLF(following[:end])
	}
	document, err = leadingJSON(text)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		line := 1 + strings.Count(text[:max(syntax.Offset-1, 0)], "\n")
		return "", extraLines, fmt.Errorf("line %d of the document is not JSON: %w", line, err)
	}
	if err != nil {
		return "", extraLines, fmt.Errorf("the document is not JSON: %w", err)
	}
	return document, strings.Count(document, "\n"), nil
}

// startsSection tells a header from a line of JSON that begins with an array.
func startsSection(line []byte) bool {
	var s section
	line = bytes.TrimSpace(line)
	return bytes.HasPrefix(line, []byte("[")) && s.parseHeader(string(line)) == nil && kindNamed(s.kind) != nil
}

// leadingJSON returns the JSON value at the start of text. Only a comment may follow on its last line.
func leadingJSON(text string) (string, error) {
	var value json.RawMessage
	if err := json.NewDecoder(strings.NewReader(text)).Decode(&value); err != nil {
		return "", err
	}
	if rest, _, _ := strings.Cut(text[len(value):], "\n"); !isComment(rest) {
		return "", fmt.Errorf("%.20q follows its end", rest)
	}
	return string(value), nil
}

// splitWords reads words, each of which may be quoted, up to a comment or one of the characters in stop.
func splitWords(text, stop string) (words []string, rest string, err error) {
	ends := func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(stop, r) }
	for {
		text = strings.TrimSpace(text)
		first, _ := utf8.DecodeRuneInString(text)
		if isComment(text) || ends(first) {
			return words, text, nil
		}
		var word string
		if strings.ContainsRune(textfile.Quotes, first) {
			if word, text, err = cutQuotedWord(text); err != nil {
				return nil, "", err
			}
		} else if end := strings.IndexFunc(text, ends); end >= 0 {
			word, text = text[:end], text[end:]
		} else {
			word, text = text, ""
		}
		words = append(words, word)
	}
}

// cutQuotedWord reads a Go string, or a text in other quotes, which have no escapes.
func cutQuotedWord(text string) (word, rest string, err error) {
	if text[0] != '"' {
		if word, rest, ok := textfile.CutQuoted(text); ok {
			return word, rest, nil
		}
	} else if prefix, err := strconv.QuotedPrefix(text); err == nil {
		word, err = strconv.Unquote(prefix)
		return word, text[len(prefix):], err
	}
	return "", "", errors.New(`the closing quote is missing, or a backslash is not an escape; write \\ or use single quotes`)
}

// quoteWord writes a word so that splitWords reads it.
func quoteWord(word string) string {
	if strings.ContainsAny(word, " ]/") {
		return strconv.Quote(word)
	}
	return quoteValue("", word)
}

// quoteValue writes the value of a key so that parseEntry reads it.
func quoteValue(key, value string) string {
	isPrintable := utf8.ValidString(value) && !strings.ContainsFunc(value, func(r rune) bool { return !strconv.IsPrint(r) })
	e, _, err := parseEntry(key+" = "+value, nil)
	if value == "" || !isPrintable || err != nil || e.value != value {
		return strconv.Quote(value)
	}
	return value
}
