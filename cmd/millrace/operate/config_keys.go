package operate

import (
	"context"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
)

// ConfigShow is the command config show.
var ConfigShow = cli.Command{
	Name:    "config show",
	Offline: true,
	Summary: "Print the configuration that a broker would start with",
	Help: "Reads the file, the environment and the flags as the broker does, and prints every key. If the configuration is invalid, it " +
		"prints every problem and exits 78.",
	Prepare: `echo "durability = written" > millrace.conf`,
	Examples: "millrace config show --origin # every key, with the source of its value\n" +
		"millrace config show --config millrace.conf -o json # from a file and the environment",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		origin := fs.Bool("origin", false, "print where each value comes from")
		load := serve.ConfigFlags(fs, nil)
		return func(_ context.Context, c *cli.Call) error {
			cfg, err := load(c)
			if err != nil {
				return err
			}
			serve.PrintWarnings(c, cfg)
			return showConfig(c, cfg, *origin)
		}
	},
}

// showConfig prints every configuration key with its value and, if origin is set, where the value came from.
func showConfig(c *cli.Call, cfg *config.Config, origin bool) error {
	columns := []string{"key", "value"}
	if origin {
		columns = append(columns, "origin")
	}
	out := c.Rows(columns...)
	for _, k := range config.Keys() {
		values := []any{k.Name, cfg.Text(k.Name)}
		if origin {
			values = append(values, cfg.Origin(k.Name).String())
		}
		out.Add(values...)
	}
	return out.Flush()
}

// ConfigExplain is the command config explain.
var ConfigExplain = cli.Command{
	Name:    "config explain",
	Offline: true,
	Args:    "KEY",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Explain a configuration key",
	Examples: `millrace config explain durability # what it does, its values, how to set it`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			k, ok := config.Lookup(c.Args[0])
			if !ok {
				return cli.Usagef("unknown key %q%s", c.Args[0], cli.Suggestion(c.Args[0], keyNames(), ""))
			}
			return c.Object(explain(k), nil)
		}
	},
}

// keyFacts is the output of config explain.
type keyFacts struct {
	Key         string `json:"key"`
	Kind        string `json:"kind"`
	Default     string `json:"default"`
	Values      string `json:"values,omitempty"`
	Reloadable  bool   `json:"reloadable"`
	Environment string `json:"environment"`
	Flag        string `json:"flag"`
	Explanation string `json:"explanation"`
}

// explain describes a configuration key for config explain. Every key is also a flag of the same name, and some keys
// have a shorter flag, which is listed first.
func explain(k config.Key) keyFacts {
	flags := "--" + k.Name
	if k.Flag != "" && k.Flag != k.Name {
		flags = "--" + k.Flag + ", " + flags
	}
	return keyFacts{Key: k.Name, Kind: k.Kind.String(), Default: k.Default, Values: k.Bounds(), Reloadable: k.Reloadable,
		Environment: k.Env(), Flag: flags, Explanation: k.Doc}
}

func keyNames() []string {
	var names []string
	for _, k := range config.Keys() {
		names = append(names, k.Name)
	}
	return names
}

// ConfigInit is the command config init.
var ConfigInit = cli.Command{
	Name:     "config init",
	Offline:  true,
	Summary:  "Print a commented configuration file with all defaults",
	Help:     "Redirect it to a file: millrace config init > millrace.conf; then millrace server --config millrace.conf.",
	Examples: "millrace config init > millrace.conf # every key with its default and description",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			text := exampleConfig()
			return c.Object(map[string]string{"text": text}, func(w io.Writer) { fmt.Fprint(w, text) })
		}
	},
}

// exampleConfig is a configuration file with every key at its default, each
// commented out and explained.
func exampleConfig() string {
	var b strings.Builder
	b.WriteString("# Configuration of a millrace broker: one key = value per line; # starts a comment.\n" +
		"# Flags (--key value) override the environment (MILLRACE_SECTION_KEY), which overrides this file.\n" +
		"# The lines below are the defaults; uncomment those that you change.\n")
	for _, k := range config.Keys() {
		b.WriteByte('\n')
		for _, line := range cli.Wrap(k.Doc, 96) {
			b.WriteString("# " + line + "\n")
		}
		if bounds := k.Bounds(); bounds != "" {
			b.WriteString("# " + bounds + "\n")
		}
		fmt.Fprintf(&b, "#%s = %s\n", k.Name, k.Default)
	}
	return b.String()
}
