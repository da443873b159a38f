package cli

import (
	"strings"
	"unicode/utf8"
)

// Example is a shell command and its description.
type Example struct {
	Line string `json:"line"`
	What string `json:"what"`
}

// examples splits the examples of a command; a line without a comment has no What.
func (cmd *Command) examples() (list []Example) {
	for line := range strings.Lines(cmd.Examples) {
		text, what, _ := strings.Cut(strings.TrimSpace(line), " # ")
		list = append(list, Example{strings.TrimSpace(text), strings.TrimSpace(what)})
	}
	return list
}

// exampleColumn is the maximum column at which comments are aligned. Longer commands are followed directly by their
// comment.
const exampleColumn = 72

// exampleLines formats one example per line, with aligned comments.
func exampleLines(examples []Example) string {
	width := 0
	for _, e := range examples {
		if n := utf8.RuneCountInString(e.Line); n <= exampleColumn {
			width = max(width, n)
		}
	}
	var b strings.Builder
	for _, e := range examples {
		b.WriteString(e.Line + strings.Repeat(" ", max(0, width-utf8.RuneCountInString(e.Line))) + "  # " + e.What + "\n")
	}
	return b.String()
}

// indented puts prefix before each line.
func indented(lines, prefix string) string {
	var b strings.Builder
	for line := range strings.Lines(lines) {
		b.WriteString(prefix + line)
	}
	return b.String()
}
