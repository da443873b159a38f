package serve

import (
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// settingFlag collects the text of one configuration flag for config.Load.
type settingFlag struct {
	name     string
	argument string // placeholder in help
	unlisted bool   // another name of a flag
	choices  []string
	values   map[string]string
}

// Set stores the text, which config.Load validates later.
func (s *settingFlag) Set(text string) error {
	s.values[s.name] = text
	return nil
}

// String returns the text that was given.
func (s *settingFlag) String() string { return s.values[s.name] }

// Argument returns the placeholder in help.
func (s *settingFlag) Argument() string { return s.argument }

// Choices returns the values or keywords for shell completion.
func (s *settingFlag) Choices() []string { return s.choices }

// Unlisted keeps the flag out of help.
func (s *settingFlag) Unlisted() bool { return s.unlisted }

// ConfigFlags registers --config and a flag for every configuration key. It returns a function that loads the
// configuration from the file, the environment and these flags, once they are parsed. check, which may be nil, adds the
// command's own checks of the result.
//
// Errors of the loader: exit code 78, with every problem of all sources.
func ConfigFlags(fs *flag.FlagSet, check func(*config.Config) config.Problems) func(c *cli.Call) (*config.Config, error) {
	file := fs.String("config", "", "configuration `FILE` (environment: MILLRACE_CONFIG)")
	values := make(map[string]string)
	for _, k := range config.Keys() {
		usage := firstClause(k.Doc) + " (default " + k.Default + ")"
		argument, choices := valueName(k), k.Choices
		if k.Kind == config.KindLevel {
			choices = strings.Split(k.Bounds(), ", ")
		}
		fs.Var(&settingFlag{k.Name, argument, k.Flag != "" && k.Flag != k.Name, choices, values}, k.Name, usage)
		if k.Flag != "" && k.Flag != k.Name { // the key also has a short flag, such as --data-dir
			fs.Var(&settingFlag{k.Flag, argument, false, choices, values}, k.Flag, usage)
		}
	}
	return func(c *cli.Call) (*config.Config, error) {
		if *file == "" {
			// The variable goes through the flag's value, which expands ~.
			if err := fs.Lookup("config").Value.Set(c.Getenv("MILLRACE_CONFIG", "")); err != nil {
				return nil, err
			}
		}
		src := config.Sources{File: *file, Env: c.Env, Flags: values, InUse: pathInUse, Check: check}
		if src.File != "" {
			text, err := readConfigFile(src.File)
			if err != nil {
				return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf("configuration: %w", err))
			}
			src.Text = text
		}
		cfg, err := config.Load(src)
		if err != nil {
			return nil, cli.WithCode(cli.ExitConfig, err)
		}
		return cfg, nil
	}
}

// pathInUse reports whether the value of a configuration key, taken literally, names an existing data directory or
// file. The configuration then keeps that path instead of expanding a ~ or $ in it, so that a broker does not lose
// sight of its data. It implements config.Sources.InUse.
func pathInUse(key, path string) bool {
	if key == "storage.data_dir" {
		return DataDirExists(path)
	}
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}

// PrintWarnings prints the warnings about a valid configuration.
func PrintWarnings(c *cli.Call, cfg *config.Config) {
	for _, warning := range cfg.Warnings() {
		c.Notice("warning: %s", warning)
	}
}

// firstClause returns the first clause of a text as the usage of a flag.
func firstClause(doc string) string {
	clause := doc
	for _, end := range []string{". ", ": ", "; "} {
		clause, _, _ = strings.Cut(clause, end)
	}
	return strings.ToLower(clause[:1]) + strings.TrimSuffix(clause[1:], ".")
}

// valueName returns a key's placeholder in help: its choices or its kind.
func valueName(k config.Key) string {
	switch {
	case k.Kind == config.KindChoice, k.Kind == config.KindLevel:
		return strings.ReplaceAll(k.Bounds(), ", ", "|")
	case k.Name == "storage.data_dir":
		return "DIRECTORY"
	}
	return strings.ToUpper(k.Kind.String())
}

// readConfigFile reads a file of at most config.MaxFileBytes.
func readConfigFile(name string) ([]byte, error) {
	info, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if info.Mode().IsRegular() && info.Size() > config.MaxFileBytes {
		return nil, fmt.Errorf("%s has %d bytes, at most %d", name, info.Size(), config.MaxFileBytes)
	}
	return textfile.ReadFile(name, config.MaxFileBytes)
}
