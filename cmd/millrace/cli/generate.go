package cli

import (
	"context"
	"flag"
	"io"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// This file writes shell completions and manual pages from the table of commands.

// CompletionCommand is the command that prints a shell completion script.
var CompletionCommand = Command{
	Name: "generate completion", Args: "SHELL", MinArgs: 1, MaxArgs: 1, Offline: true,
	Summary: "Print a completion script for bash, zsh or fish",
	Help: "For one session: source <(millrace generate completion bash).\n" +
		"To install it, write it to /usr/share/bash-completion/completions/millrace, to _millrace in a directory of zsh's " +
		"fpath, or to ~/.config/fish/completions/millrace.fish. The Debian package installs all three.",
	Examples: `millrace generate completion bash > millrace.bash # then: source millrace.bash`,
	Setup: func(*flag.FlagSet) RunFunc {
		return func(_ context.Context, c *Call) error {
			script := CompletionScript(c.Args[0])
			if script == "" {
				return Usagef("unsupported shell %q%s", c.Args[0], Suggestion(c.Args[0], Shells, ""))
			}
			return c.Object(map[string]string{"shell": c.Args[0], "script": script}, func(w io.Writer) { io.WriteString(w, script) })
		}
	},
}

// namesPatience is the timeout for fetching names from a broker, unless the typed line has a longer --timeout.
const namesPatience = 300 * time.Millisecond

// namesMost is the maximum number of completions.
const namesMost = 1000

// CompleteCommand is called by the completion scripts. It prints the completions of the last word, one per line, and ignores
// errors.
var CompleteCommand = Command{
	Name: "complete", Args: "WORD…", MaxArgs: -1, EmptyArgs: true, Hidden: true,
	Summary: "Print the completions of the last word",
	Setup: func(*flag.FlagSet) RunFunc {
		return func(ctx context.Context, c *Call) error {
			var out strings.Builder
			for _, word := range Complete(c.Commands, c.Args, func(kind string, given []string) []string { return names(ctx, c, kind, given) }) {
				out.WriteString(word + "\n")
			}
			_, err := io.WriteString(c.Stdout, out.String())
			return err
		}
	},
}

// names returns the words that complete an argument of a kind, such as TOPIC. Some kinds come from built-in tables. For
// the others it asks the broker, with a short timeout so that the shell does not hang.
func names(ctx context.Context, c *Call, kind string, given []string) (list []string) {
	switch kind {
	case "KEY":
		for _, k := range config.Keys() {
			list = append(list, k.Name)
		}
		return list
	case "CODE":
		return annotate.Names()
	case "LEVEL":
		return []string{"debug", "info", "warn", "error"}
	case "SHELL":
		return Shells
	case "TOPIC", "GROUP", "QUEUE":
		typed, patience := c.Typed(c.Args), namesPatience
		if slices.ContainsFunc(c.Args, func(word string) bool { return strings.HasPrefix(word, "--timeout") }) {
			patience = max(patience, typed.Timeout)
		}
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		return asked(ctx, typed, kind, given)
	}
	return nil
}

// asked fetches completions from the broker: its topics, its groups or, for the kind QUEUE, the queues of the topic in
// given[0]. Any failure gives no names, since completion must not print errors.
func asked(ctx context.Context, c *Call, kind string, given []string) []string {
	login, err := c.Login()
	if err != nil {
		return nil
	}
	cl, err := client.Open(ctx, c.Addr, append(login, client.Name("millrace"))...)
	if err != nil {
		return nil
	}
	defer cl.Close() // nothing was sent that could be lost
	switch {
	case kind == "TOPIC":
		return first(cl.Topics(ctx), func(t protocol.TopicSummary) string { return t.Name })
	case kind == "GROUP":
		return first(cl.Groups(ctx), func(g protocol.GroupSummary) string { return g.Name })
	case len(given) > 0:
		return first(cl.Subscriptions(ctx, given[0]), func(s protocol.SubscriptionInfo) string { return s.Spec.Name })
	}
	return nil
}

// first collects names until an error or the limit.
func first[T any](all iter.Seq2[T, error], name func(T) string) (list []string) {
	for one, err := range all {
		if err != nil || len(list) == namesMost {
			break
		}
		list = append(list, name(one))
	}
	return list
}

// ManCommand is the command that prints the manual page.
func ManCommand(version string, topics ...Topic) Command {
	return Command{
		Name: "generate man", Offline: true,
		Summary:  "Print the manual page of the command line, millrace(1)",
		Help:     "millrace generate man | man -l - shows it.",
		Examples: `millrace generate man > millrace.1 # then: man ./millrace.1`,
		Setup: func(*flag.FlagSet) RunFunc {
			return func(_ context.Context, c *Call) error {
				page := ManPage(c.Commands, version, topics...)
				return c.Object(map[string]string{"page": page}, func(w io.Writer) { io.WriteString(w, page) })
			}
		},
	}
}
