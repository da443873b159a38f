package cli

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Topic is a help topic that applies to several commands.
type Topic struct {
	Name, Summary string
	Text          string // paragraphs
}

// Help is the command that lists the commands of its table, or explains one.
var Help = HelpWith()

// HelpWith is Help that explains topics, too.
func HelpWith(topics ...Topic) Command {
	names := make([]string, len(topics))
	help := ""
	for i, t := range topics {
		names[i] = t.Name
		help += fmt.Sprintf("millrace help %s: %s.\n", t.Name, t.Summary)
	}
	return Command{
		Name:    "help",
		Args:    "[all | COMMAND | TOPIC]",
		MaxArgs: 2,
		Summary: "List the commands, or explain one",
		Help:    strings.TrimSuffix(help, "\n"),
		Offline: true,
		Examples: `millrace help # an overview
millrace help all # every command, with its purpose
millrace help topics create # one
millrace help positions # what --from and --to take`,
		Setup: func(*flag.FlagSet) RunFunc {
			return func(_ context.Context, c *Call) error {
				name := strings.Join(c.Args, " ")
				if cmd, ok := c.lookup(name); ok {
					return c.printHelp(cmd)
				}
				if i := slices.Index(names, name); i >= 0 {
					return c.printTopic(topics[i])
				}
				if name == "" && c.Output.String() == string(OutputText) {
					_, err := io.WriteString(c.Stdout, overview(visible(c.Commands), names))
					return err
				}
				if name == "all" {
					return c.listCommands("", topics)
				}
				if name != "" && c.group(name) == nil {
					return Usagef("unknown command %q%s", name, suggestCommand(c.Args[0], append(c.firstWords(), names...)))
				}
				return c.listCommands(name, topics)
			}
		},
	}
}

// printTopic explains a topic.
func (c *Call) printTopic(t Topic) error {
	return c.Object(map[string]string{"topic": t.Name, "summary": t.Summary, "text": t.Text}, func(w io.Writer) {
		fmt.Fprintf(w, "%s.\n\n", t.Summary)
		printParagraphs(w, t.Text)
	})
}

func printParagraphs(w io.Writer, text string) {
	for paragraph := range strings.SplitSeq(text, "\n") {
		fmt.Fprintln(w, strings.Join(Wrap(paragraph, helpWidth), "\n"))
	}
}

// flagFacts is one flag with all its names.
type flagFacts struct {
	Names    []string `json:"names"` // with dashes, shortest first
	Argument string   `json:"argument,omitempty"`
	Default  string   `json:"default,omitempty"`
	Usage    string   `json:"usage"`
}

// names returns "-a, --addr HOST:PORT".
func (f flagFacts) names() string {
	text := strings.Join(f.Names, ", ")
	if f.Argument != "" {
		text += " " + f.Argument
	}
	return text
}

// explanation returns the flag's description for help, followed by its default, unless that is empty or false, or the
// description already gives it.
func (f flagFacts) explanation() string {
	if f.Default == "" || f.Default == "false" || strings.Contains(f.Usage, "(default") {
		return f.Usage
	}
	return f.Usage + " (default " + f.Default + ")"
}

// commandFacts is a command as help and the documents show it.
type commandFacts struct {
	Command  string      `json:"command"`
	Usage    string      `json:"usage"`
	Summary  string      `json:"summary"`
	Help     string      `json:"help,omitempty"`
	Examples []Example   `json:"examples,omitempty"`
	Flags    []flagFacts `json:"flags"`
	Settings bool        `json:"settings"` // every configuration key is a flag, too
	Offline  bool        `json:"offline"`  // needs no broker
}

// factsOf describes a command for help, the reference and the manual page. It learns the command's flags by running
// Setup on an empty flag set.
func factsOf(cmd Command) commandFacts {
	fs := newFlagSet(cmd.Name)
	cmd.Setup(fs)
	flags, settings := flagFactsOf(fs)
	return commandFacts{Command: cmd.Name, Usage: cmd.usage(), Summary: cmd.Summary, Help: cmd.Help, Examples: cmd.examples(), Flags: flags, Settings: settings, Offline: cmd.Offline}
}

// argumentNamer is a flag that supplies its own placeholder for help.
type argumentNamer interface{ Argument() string }

// unlisted is a flag that is hidden from help.
type unlisted interface{ Unlisted() bool }

// flagFactsOf lists the flags of a set, with aliases grouped. Flags named like a configuration key are left out;
// settings says whether there are any.
func flagFactsOf(fs *flag.FlagSet) (facts []flagFacts, settings bool) {
	facts = []flagFacts{}
	index := make(map[flag.Value]int)
	fs.VisitAll(func(f *flag.Flag) {
		if strings.Contains(f.Name, ".") {
			settings = true
			return
		}
		if u, ok := f.Value.(unlisted); ok && u.Unlisted() {
			return
		}
		// Aliases share one flag.Value, so index finds the entry to which a further name belongs.
		i, seen := index[f.Value]
		if !seen {
			i = len(facts)
			index[f.Value] = i
			argument, usage := flag.UnquoteUsage(f)
			if own, ok := f.Value.(argumentNamer); ok {
				argument = own.Argument()
			}
			facts = append(facts, flagFacts{Argument: argument, Default: f.DefValue, Usage: usage})
		}
		facts[i].Names = append(facts[i].Names, dashed(f.Name))
	})
	for _, f := range facts {
		slices.SortFunc(f.Names, func(a, b string) int { return len(a) - len(b) })
	}
	return facts, settings
}

// globalFacts lists the flags that every command takes, and brokerFacts those of commands that connect to a broker,
// with their plain defaults.
func globalFacts() []flagFacts { return factsFrom((&Call{}).globals) }

func brokerFacts() []flagFacts { return factsFrom((&Call{}).brokerFlags) }

func factsFrom(register func(*flag.FlagSet)) []flagFacts {
	fs := newFlagSet("")
	register(fs)
	facts, _ := flagFactsOf(fs)
	return facts
}

// printHelp explains one command. The rules come last, so that the first screen is enough to use it.
func (c *Call) printHelp(cmd Command) error {
	facts := factsOf(cmd)
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s\n\nusage: %s\n", facts.Summary+".", facts.Usage)
		if len(facts.Examples) > 0 {
			fmt.Fprint(w, "\nexamples:\n", indented(exampleLines(facts.Examples), "  "))
		}
		printFlags(w, "flags", facts.Flags)
		if facts.Settings {
			fmt.Fprint(w, "\nEvery configuration key is a flag, too: --storage.data_dir DIR (millrace config show lists the keys).\n")
		}
		if !facts.Offline {
			printFlags(w, "flags of commands that connect to a broker", brokerFacts())
		}
		printFlags(w, "flags of every command", globalFacts())
		printSections(w, facts.Help)
	})
}

func printFlags(w io.Writer, title string, flags []flagFacts) {
	if len(flags) == 0 {
		return
	}
	table := NewTextTable()
	for _, f := range flags {
		table.Add([]string{"  " + f.names(), f.explanation()})
	}
	fmt.Fprintf(w, "\n%s:\n%s", title, table)
}
