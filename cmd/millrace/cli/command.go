package cli

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/parse"
)

// Command is one row of the command table.
//
// Setup declares the command's flags as local variables and returns the function that runs it; it is called for help
// and documents as well. A flag.Value with a method Argument() string supplies its own placeholder for help; flags with
// a dot in their name are configuration keys, which help mentions without listing them. A flag that collects
// several values says "repeatable" in its usage; repeating another one with a different value is an error. So is an
// empty value, unless the usage says what "empty =" means.
//
// Help is always shown after the summary, usage, examples and flags. Each of its lines is a paragraph. A line that
// begins with "# " is a heading, and one that begins with two spaces keeps its layout. Text before the first heading
// appears under "Details".
type Command struct {
	Name             string // one word, or group and verb
	Args             string // usage of the positional arguments
	MinArgs, MaxArgs int    // MaxArgs -1 = any number
	EmptyArgs        bool   // an argument may be empty; otherwise that is refused, as it comes from an unset variable
	Summary          string // one line, without a full stop
	Help             string // the rules, for --help and the documents
	Examples         string // lines of shell, each with a comment that says what it does; a test runs them
	Prepare          string // shell commands that set up the test of the examples; not shown to users
	Hidden           bool   // not in help and documents
	Offline          bool   // needs no broker: --addr and --timeout are refused
	Setup            func(fs *flag.FlagSet) RunFunc
	Program          string // the program that has the command; empty = millrace
}

// usage returns the form of the command line.
func (cmd Command) usage() string {
	return strings.TrimRight(cmp.Or(cmd.Program, "millrace")+" "+cmd.Name+" [flags] "+cmd.Args, " ")
}

// RunFunc does the work of a command once flags and arguments are read.
type RunFunc func(ctx context.Context, c *Call) error

// Run finds the command of args in table, runs it and returns the exit code. An
// error is printed on stderr.
func Run(ctx context.Context, table []Command, args []string, w World) ExitCode {
	w.Stdout, w.Stderr = Shared(escapeTerminal(w.Stdout)), Shared(escapeTerminal(w.Stderr))
	c := &Call{World: w, Commands: table}
	err := c.dispatch(ctx, args)
	if err != nil {
		c.printError(err, c.Output == OutputJSON || asksJSON(args))
	}
	logqueue.Of(c.Stderr).Flush() // long-running commands attach one
	return CodeOf(err)
}

// dispatch finds the command that args name, parses its flags and arguments, resolves the connection settings, and runs
// it. With a help flag it prints the command's help instead, and parses the other flags again so that -o still applies.
func (c *Call) dispatch(ctx context.Context, args []string) error {
	cmd, rest, err := c.find(args)
	if err != nil {
		return err
	}
	fs := newFlagSet(cmd.Name)
	c.globals(fs)
	if !cmd.Offline {
		c.brokerFlags(fs)
	}
	work := cmd.Setup(fs)
	fs.VisitAll(c.expandHomeIn)
	c.Args, err = parseInterspersed(fs, rest)
	switch {
	case errors.Is(err, flag.ErrHelp):
		_, _ = parseInterspersed(fs, slices.DeleteFunc(rest, isHelpFlag)) // help is printed even if the flags are invalid
		return c.printHelp(cmd)
	case err != nil:
		return Usagef("%s: %w", cmd.Name, err)
	case len(c.Args) < cmd.MinArgs:
		return Usagef("%s: %s expected, got %s; usage: %s",
			cmd.Name, atLeast(cmd), Plural(len(c.Args), "argument"), cmd.usage())
	case cmd.MaxArgs >= 0 && len(c.Args) > cmd.MaxArgs:
		return Usagef("%s: unexpected argument %q; usage: %s", cmd.Name, c.Args[cmd.MaxArgs], cmd.usage())
	case !cmd.EmptyArgs && slices.Contains(c.Args, ""):
		return Usagef("%s: argument %d is empty; usage: %s", cmd.Name, slices.Index(c.Args, "")+1, cmd.usage())
	}
	if err := CheckFlags(fs, rest); err != nil {
		return Usagef("%s: %w", cmd.Name, err)
	}
	if !cmd.Offline {
		if err := c.resolveSettings(fs); err != nil {
			return err
		}
		c.useLocalNode(ctx)
	}
	return work(ctx, c)
}

func atLeast(cmd Command) string {
	if cmd.MinArgs == cmd.MaxArgs {
		return Plural(cmd.MinArgs, "argument")
	}
	return "at least " + Plural(cmd.MinArgs, "argument")
}

// find returns the command that args name, and args without that name. A name has one or two words, such as produce or
// topics ls, and flags may come before and between them. A first word alone, such as topics, is a usage error that
// lists its second words, unless help is asked for.
func (c *Call) find(args []string) (Command, []string, error) {
	first := c.nextWord(args, 0)
	if first < 0 {
		return c.withoutName(args)
	}
	word := args[first]
	rest := slices.Delete(slices.Clone(args), first, first+1)
	// Try a name of two words first, and then the first word alone.
	if second := c.nextWord(rest, first); second >= 0 {
		if cmd, ok := c.lookup(word + " " + rest[second]); ok {
			return cmd, slices.Delete(rest, second, second+1), nil
		}
		if verbs := c.group(word); verbs != nil {
			return Command{}, nil, Usagef("unknown command %q%s (%s has %s)", word+" "+rest[second],
				Suggestion(rest[second], verbs, word+" "), word, strings.Join(verbs, ", "))
		}
	}
	if cmd, ok := c.lookup(word); ok {
		return cmd, rest, nil
	}
	if verbs := c.group(word); verbs != nil {
		if help, ok := c.lookup("help"); ok && asksHelp(rest) {
			return help, slices.DeleteFunc(slices.Clone(args), isHelpFlag), nil
		}
		return Command{}, nil, Usagef("%s needs one of: %s", word, strings.Join(verbs, ", "))
	}
	return Command{}, nil, Usagef("unknown command %q%s; millrace help lists the commands", word, suggestCommand(word, c.firstWords()))
}

// foreignCommands are the words that other brokers have for commands.
var foreignCommands = map[string]string{
	"publish": "produce", "pub": "produce", "send": "produce", "enqueue": "produce",
	"subscribe": "consume", "receive": "consume", "read": "consume", "tail": "consume",
}

// suggestCommand is Suggestion for the first word of a command.
func suggestCommand(word string, names []string) string {
	if ours := foreignCommands[word]; slices.Contains(names, ours) {
		return "; did you mean " + ours + "?"
	}
	return Suggestion(word, names, "")
}

// withoutName handles a command line without a command name. An empty one or a help flag selects help, and --version
// selects version. Anything else is a usage error.
func (c *Call) withoutName(args []string) (Command, []string, error) {
	help, ok := c.lookup("help")
	if ok && len(args) == 0 {
		return help, nil, nil
	}
	if ok && asksHelp(args) {
		return help, slices.DeleteFunc(slices.Clone(args), isHelpFlag), nil
	}
	if slices.Contains(args, "--version") || slices.Contains(args, "-version") {
		if cmd, ok := c.lookup("version"); ok {
			return cmd, nil, nil
		}
	}
	if slices.Contains(args, "-v") {
		return Command{}, nil, Usagef("no command; millrace version prints the version, millrace help lists the commands")
	}
	return Command{}, nil, Usagef("no command; millrace help lists the commands")
}

// nextWord returns the index of the first argument from i on that is neither
// a flag nor the value of a global one, or -1.
func (c *Call) nextWord(args []string, i int) int {
	fs := newFlagSet("")
	every := &Call{World: c.World}
	every.globals(fs)
	every.brokerFlags(fs)
	for ; i < len(args); i++ {
		arg := args[i]
		if arg == "--" {
			return -1
		}
		if len(arg) < 2 || arg[0] != '-' {
			return i
		}
		// Skip the value of a global flag. Lookup returns nil for --name=value, which has its value attached.
		f := fs.Lookup(strings.TrimLeft(arg, "-"))
		if f != nil && !isBoolFlag(f) {
			i++
		}
	}
	return -1
}

// verbAliases are other names for the second word of a command.
var verbAliases = map[string]string{"list": "ls", "describe": "show", "delete": "rm", "remove": "rm"}

// preferredName returns a command's name with queues in place of subs. Both work. The table keeps the released name,
// which programs read from help -o json.
func preferredName(name string) string {
	if verb, ok := strings.CutPrefix(name, "subs "); ok {
		return "queues " + verb
	}
	return name
}

// documented returns the commands that are not hidden, under their preferred names.
func documented(table []Command) []Command {
	list := slices.Clone(visible(table))
	for i := range list {
		list[i].Name = preferredName(list[i].Name)
	}
	return list
}

// namesOf returns the names under which a command can be run: its name in the table and, for a subs command, the same
// name with queues.
func namesOf(cmd Command) []string {
	return slices.Compact([]string{cmd.Name, preferredName(cmd.Name)})
}

// lookup finds a command by its name or by an alias, such as queues ls or topics list. In the result, the name and the
// examples are spelled with queues or subs as the user typed it.
func (c *Call) lookup(name string) (Command, bool) {
	i := slices.IndexFunc(c.Commands, func(cmd Command) bool { return slices.Contains(namesOf(cmd), name) })
	if i < 0 {
		if noun, verb, _ := strings.Cut(name, " "); verbAliases[verb] != "" {
			return c.lookup(noun + " " + verbAliases[verb])
		}
		return Command{}, false
	}
	cmd := c.Commands[i]
	cmd.Examples = strings.ReplaceAll(cmd.Examples, preferredName(cmd.Name), name) // help uses the name that was typed
	cmd.Name = name
	return cmd, true
}

// group returns the second words of the commands that begin with word.
func (c *Call) group(word string) []string {
	var verbs []string
	for _, cmd := range c.Commands {
		for _, name := range namesOf(cmd) {
			if verb, ok := strings.CutPrefix(name, word+" "); ok {
				verbs = append(verbs, verb)
			}
		}
	}
	return verbs
}

// firstWords lists what a command line can begin with.
func (c *Call) firstWords() []string {
	var words []string
	for _, cmd := range c.Commands {
		for _, name := range namesOf(cmd) {
			word, _, _ := strings.Cut(name, " ")
			if !cmd.Hidden && !slices.Contains(words, word) {
				words = append(words, word)
			}
		}
	}
	return words
}

// Suggestion returns "; did you mean X?" for a word that is close to one of names, with prefix before the name, and
// otherwise "". A word that is itself in names gets no suggestion, since it is then no typing mistake.
func Suggestion(word string, names []string, prefix string) string {
	if near := parse.Nearest(word, names); near != "" && near != word && !slices.Contains(names, word) { // the name was created meanwhile, or exists in part
		return "; did you mean " + prefix + near + "?"
	}
	return ""
}

// Plural returns "1 noun" or "n nouns".
func Plural(n int, noun string) string { return display.Count(n, noun) }

// newFlagSet returns a flag set that neither prints nor exits, because this package formats errors and help itself.
func newFlagSet(name string) *flag.FlagSet {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.Usage = func() {}
	return fs
}
