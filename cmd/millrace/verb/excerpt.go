package verb

import (
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

// This file shortens users' text for tables.

// FirstLine is the first line of a text, cut for a table.
func FirstLine(text string, most int) string {
	line, _, cut := strings.Cut(strings.TrimSpace(text), "\n")
	if runes := []rune(line); len(runes) > most {
		line, cut = string(runes[:most]), true
	}
	if cut {
		line += "…"
	}
	return cli.Printable(line)
}
