package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// section is a heading in the list of commands.
type section struct {
	title string
	words []string // the first words of its commands
}

// sections has the everyday commands first. The last one takes the commands that no other names.
var sections = []section{
	{"Getting started", []string{"dev", "server", "produce", "consume", "top", "health", "version"}},
	{"Topics", []string{"topics"}},
	{"Queues and jobs", []string{"subs", "peek", "jobs", "dlq"}},
	{"Consumer groups", []string{"groups", "check"}},
	{"Transactions", []string{"transactions"}},
	{"Delays and schedules", []string{"delay", "cron"}},
	{"Finding and copying", []string{"trace", "search", "replay"}},
	{"Schemas", []string{"schema"}},
	{"Users and access", []string{"user", "acl"}},
	{"Definitions in a file", []string{"export", "apply"}},
	{"Operating a broker", []string{"stat", "conns", "kill", "drain", "reload", "debug", "config"}},
	{"Clusters", []string{"cluster"}},
	{"Backup and repair", []string{"backup", "backups", "restore", "verify", "repair", "dump"}},
	{"The command line", []string{"context", "generate", "help"}},
	{"Benchmarks", []string{"latency", "bench"}},
	{"Protocol tools", []string{"nc", "explain"}},
	{"Other commands", nil},
}

// sectionOf returns the index of a command's section.
func sectionOf(cmd Command) int {
	word, _, _ := strings.Cut(cmd.Name, " ")
	return slices.IndexFunc(sections, func(s section) bool { return s.words == nil || slices.Contains(s.words, word) })
}

// listCommands prints the commands whose first word is group, or all commands if group is "". The full list as text is
// arranged under headings, and anything else is a table. Hints about aliases and help topics follow on stderr.
func (c *Call) listCommands(group string, topics []Topic) (err error) {
	if group == "" && c.Output.String() == string(OutputText) {
		_, err = io.WriteString(c.Stdout, fullList(visible(c.Commands)))
	} else {
		err = c.printCommandRows(group)
	}
	if err != nil {
		return err
	}
	c.Notice("\nmillrace help COMMAND explains one. list, describe and delete are aliases of ls, show and rm, and subs of queues.")
	for _, t := range topics {
		c.Notice("millrace help %s: %s.", t.Name, t.Summary)
	}
	return nil
}

const usageLine = "usage: millrace COMMAND [flags] [arguments]\n"

// overview fits on a screen of 24 lines and 80 columns. It has a line for each heading, with the first words of its
// commands, and names the way to the rest.
func overview(table []Command, topics []string) string {
	words := make([][]string, len(sections))
	for _, cmd := range table {
		word, _, _ := strings.Cut(preferredName(cmd.Name), " ")
		if i := sectionOf(cmd); !slices.Contains(words[i], word) {
			words[i] = append(words[i], word)
		}
	}
	text := "millrace is a message broker. To try it, run: millrace dev\n" + usageLine + "\n"
	for i, s := range sections {
		if len(words[i]) > 0 {
			text += fmt.Sprintf("  %-21s  %s\n", s.title, strings.Join(words[i], ", "))
		}
	}
	text += "\nmillrace help COMMAND explains one, and millrace help all lists every command.\n"
	if len(topics) > 0 {
		text += "millrace help TOPIC explains " + strings.Join(topics, ", ") + ".\n"
	}
	return text
}

// fullList lists commands under their headings.
func fullList(table []Command) string {
	lines := make([]string, len(sections))
	for _, cmd := range table {
		lines[sectionOf(cmd)] += fmt.Sprintf("  %-19s  %s\n", preferredName(cmd.Name), cmd.Summary)
	}
	text := "millrace is a message broker, with its client commands and benchmarks.\n\n" + usageLine
	for i, s := range sections {
		if lines[i] != "" {
			text += "\n" + s.title + ":\n" + lines[i]
		}
	}
	return text
}

// printCommandRows lists the visible commands whose first word is group, or all if group is "", as rows of name and
// summary. A command with several names appears once, under the first that matches.
func (c *Call) printCommandRows(group string) error {
	out := c.Rows("command", "summary")
	for _, cmd := range visible(c.Commands) {
		for _, name := range namesOf(cmd) {
			if group == "" || strings.HasPrefix(name, group+" ") {
				out.Add(name, cmd.Summary)
				break
			}
		}
	}
	return out.Flush()
}
