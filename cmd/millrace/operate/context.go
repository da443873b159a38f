package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

const contextHelp = "# Where contexts are stored\n" +
	"Contexts are stored in millrace/contexts.json under $XDG_CONFIG_HOME (~/.config). The file is refused if other " +
	"users can read it. It holds the names of password and token files, not the secrets.\n" +
	"# Precedence\n" +
	"Flags override the environment, which overrides the context. If --addr or MILLRACE_ADDR is set, the current " +
	"context is ignored entirely. --context NAME selects a context for one command and ignores the environment.\n"

// change reads the contexts, lets work change them and writes them.
func change(c *cli.Call, work func(book *cli.ContextBook) error) error {
	path := c.ContextPath()
	if path == "" {
		return cli.WithCode(cli.ExitConfig, errors.New("cannot locate the contexts file: neither XDG_CONFIG_HOME nor HOME is set"))
	}
	book, err := c.ReadContexts()
	if err != nil {
		return err
	}
	if err := work(book); err != nil {
		return err
	}
	return book.Write(path)
}

// AddContext is the command context add.
var AddContext = cli.Command{
	Name:    "context add",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Save a broker's address and credentials under a name",
	Help: "Takes --addr and, if the broker requires them, --user and --password-file or --token-file, --tls-ca, --tls-cert " +
		"and --tls-key. Files are stored by absolute path. The first context becomes the current one. The broker is not " +
		"contacted.\n" +
		contextHelp,
	Examples: "millrace context add here --addr 127.0.0.1:7654 # a broker without authentication\n" +
		"millrace context add prod --addr mq.example.org:7654 --token-file ~/.prod.token --tls-ca system # with a token and TLS\n" +
		"millrace context add prod --addr mq.example.org:7664 --replace # replaces all of its settings",
	Setup: func(flags *flag.FlagSet) cli.RunFunc {
		replace := flags.Bool("replace", false, "replace an existing context of that name")
		return func(_ context.Context, c *cli.Call) error {
			name := c.Args[0]
			if err := cli.ValidContextName(name); err != nil {
				return cli.Usagef("%w", err)
			}
			file, err := contextFromFlags(c)
			if err != nil {
				return err
			}
			return change(c, func(book *cli.ContextBook) error {
				if _, there := book.Contexts[name]; there && !*replace {
					return fmt.Errorf("context %s already exists; use --replace to replace it", name)
				}
				if book.Contexts == nil {
					book.Contexts = make(map[string]cli.NamedContext)
				}
				book.Contexts[name] = file
				if book.Current == "" {
					book.Use(name)
				}
				return c.Object(listed(book, name), nil)
			})
		}
	},
}

// contextFromFlags returns the context that the connection flags describe, ignoring the environment. File names become
// absolute, so that the context works from any directory.
func contextFromFlags(c *cli.Call) (file cli.NamedContext, err error) {
	fields := map[string]*string{"addr": &file.Addr, "user": &file.User, "password-file": &file.PasswordFile, "token-file": &file.TokenFile,
		"tls-ca": &file.TLSCA, "tls-cert": &file.TLSCert, "tls-key": &file.TLSKey}
	for _, s := range c.Settings() {
		if s.Origin != cli.OriginFlag {
			continue
		}
		value := s.Value
		// All settings name files, except the address, the user, and the word for the system's certificate authorities.
		if isFile := s.Name != "addr" && s.Name != "user" && !(s.Name == "tls-ca" && value == cli.SystemCA); isFile && value != "" {
			if value, err = filepath.Abs(value); err != nil {
				return file, err
			}
		}
		*fields[s.Name] = value
	}
	switch {
	case file.Addr == "":
		return file, cli.Usagef("context add: --addr HOST:PORT is required")
	case file.TokenFile != "" && (file.User != "" || file.PasswordFile != ""):
		return file, cli.Usagef("context add: --token-file cannot be used with --user or --password-file")
	case file.PasswordFile != "" && file.User == "":
		return file, cli.Usagef("context add: --password-file requires --user")
	}
	return file, nil
}

// contextFacts is a context as it is listed.
type contextFacts struct {
	Name string `json:"context"`
	Used bool   `json:"current"`
	cli.NamedContext
}

func listed(book *cli.ContextBook, name string) contextFacts {
	return contextFacts{name, book.Current == name, book.Contexts[name]}
}

// UseContext is the command context use.
var UseContext = cli.Command{
	Name:    "context use",
	Args:    "NAME | -",
	MinArgs: 1, MaxArgs: 1,
	Offline: true,
	Summary: "Select the current context",
	Help: "The name - selects the previous context.\n" +
		contextHelp,
	Prepare: "millrace context add here --addr h:1; millrace context add prod --addr h:2",
	Examples: "millrace context use prod # commands now use prod\n" +
		"millrace context use here # switch to here\n" +
		"millrace context use - # back to prod",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			return change(c, func(book *cli.ContextBook) error {
				name := c.Args[0]
				if name == "-" {
					if name = book.Previous; name == "" {
						return cli.WithCode(cli.ExitNotFound, errors.New("no context was in use before"))
					}
				}
				if _, ok := book.Contexts[name]; !ok {
					return cli.NoContext(book, name)
				}
				book.Use(name)
				if addr := c.Getenv("MILLRACE_ADDR", ""); addr != "" {
					c.Notice("MILLRACE_ADDR=%s is set and overrides the context", addr)
				}
				return c.Object(listed(book, name), nil)
			})
		}
	},
}

// ListContexts is the command context ls.
var ListContexts = cli.Command{
	Name:    "context ls",
	Offline: true,
	Summary: "List the contexts",
	Prepare: "millrace context add here --addr h:1",
	Examples: "millrace context ls # marks the current one\n" +
		"millrace context ls -o json # one line each, with file names",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			book, err := c.ReadContexts()
			if err != nil {
				return err
			}
			out := c.Rows("context", "current", "addr", "user", "password_file", "token_file", "tls_ca", "tls_cert", "tls_key")
			for _, name := range book.Names() {
				f := book.Contexts[name]
				out.Add(name, book.Current == name, f.Addr, f.User, f.PasswordFile, f.TokenFile, f.TLSCA, f.TLSCert, f.TLSKey)
			}
			return out.Flush()
		}
	},
}

// ShowContext is the command context show.
var ShowContext = cli.Command{
	Name:    "context show",
	Args:    "[NAME]",
	MaxArgs: 1,
	Summary: "Show the effective connection settings, or a context",
	Help: "Without NAME, it shows what a command would use with the same flags and environment. --origin adds the source " +
		"of each setting: flag, environment, context or default.\n" +
		contextHelp,
	Prepare: "millrace context add prod --addr h:1 --token-file token",
	Examples: "millrace context show --origin # the effective settings and their sources\n" +
		"millrace context show prod # one context\n" +
		"millrace context show --context prod -a 127.0.0.1:7654 --origin # the effect of these flags",
	Setup: func(flags *flag.FlagSet) cli.RunFunc {
		origin := flags.Bool("origin", false, "show the source of each setting")
		return func(_ context.Context, c *cli.Call) error {
			if len(c.Args) > 0 {
				book, err := c.ReadContexts()
				if err != nil {
					return err
				}
				if _, ok := book.Contexts[c.Args[0]]; !ok {
					return cli.NoContext(book, c.Args[0])
				}
				return c.Object(listed(book, c.Args[0]), nil)
			}
			columns := []string{"setting", "value"}
			if *origin {
				columns = append(columns, "origin")
			}
			out := c.Rows(columns...)
			for _, s := range c.Settings() {
				row := []any{s.Name, s.Value, s.Origin}
				out.Add(row[:len(columns)]...)
			}
			return out.Flush()
		}
	},
}

// RemoveContext is the command context rm.
var RemoveContext = cli.Command{
	Name:    "context rm",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Offline:  true,
	Summary:  "Remove a context",
	Help:     "The files that it names are kept. If it was the current context, none is afterwards.",
	Prepare:  "millrace context add old --addr h:1",
	Examples: "millrace context rm old # keeps its password and token files",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			return change(c, func(book *cli.ContextBook) error {
				f := listed(book, c.Args[0])
				if _, ok := book.Contexts[c.Args[0]]; !ok {
					return cli.NoContext(book, c.Args[0])
				}
				wasCurrent := book.Current == c.Args[0]
				book.Remove(c.Args[0])
				c.Notice("removed %s", c.Args[0])
				if wasCurrent {
					c.Notice("no context is current now")
				}
				return c.Object(f, nil)
			})
		}
	},
}
