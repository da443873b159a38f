package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// block is a generated part of a document.
type block struct{ name, text string }

func (b block) markers() (begin, end string) {
	return "<!-- " + b.name + ": generated -->\n", "<!-- " + b.name + ": end -->\n"
}

// writeTo replaces the text between the block's markers.
func (b block) writeTo(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	begin, end := b.markers()
	before, rest, opened := strings.Cut(string(text), begin)
	_, after, closed := strings.Cut(rest, end)
	if !opened || !closed {
		return fmt.Errorf("%s has no markers for the table: %s … %s", file, strings.TrimSpace(begin), strings.TrimSpace(end))
	}
	return os.WriteFile(file, []byte(before+begin+b.text+"\n"+end+after), 0o644)
}

// insert runs a command and, if that succeeds, makes the Markdown table in its output a block of file.
func insert(file, name string, command []string, out io.Writer) error {
	var output bytes.Buffer
	c := exec.Command(command[0], command[1:]...)
	c.Stdout, c.Stderr = io.MultiWriter(out, &output), os.Stderr
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w", command[0], err)
	}
	var table strings.Builder
	for line := range strings.Lines(output.String()) {
		if strings.HasPrefix(line, "|") {
			table.WriteString(line)
		}
	}
	if table.Len() == 0 {
		return fmt.Errorf("%s printed no table", command[0])
	}
	return block{name, "Measured on " + time.Now().UTC().Format(time.DateOnly) + ".\n\n" + table.String()}.writeTo(file)
}
