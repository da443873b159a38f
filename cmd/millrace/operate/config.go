package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Reload is the command reload.
var Reload = cli.Command{
	Name:    "reload",
	Summary: "Reload a broker's configuration",
	Help: "Like SIGHUP, it makes the broker read its configuration file again, with the environment and flags that it started with. It " +
		"prints each change, and whether it applies now or at the next start. It also reads the certificates, authorities and secrets again, and names the files that have changed.\n" +
		"If the configuration or one of these files is invalid, it prints every problem, changes nothing and exits 78. Reloads are audited.",
	Examples: "millrace reload               # apply changes to the file\n",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			ctx, cancel := c.Deadline(ctx)
			defer cancel()
			return withNode(ctx, c, func(cl *client.Client) error { return reload(ctx, c, cl) })
		}
	},
}

// reloadFacts is the JSON result of a reload. The names are stable.
type reloadFacts struct {
	Now      []changeFacts `json:"now"`        // in effect
	Later    []changeFacts `json:"next_start"` // in effect at the next start
	Problems []string      `json:"problems"`   // if there are any, nothing was applied
}

type changeFacts struct {
	Key    string `json:"key"`
	Before string `json:"before"`
	Value  string `json:"value"`
	Origin string `json:"origin"`
}

// reload makes the broker read its configuration again, and prints which changes apply now and which at the next start.
// If the configuration has problems, nothing changes and the command fails.
func reload(ctx context.Context, c *cli.Call, cl *client.Client) error {
	var reply adminwire.ConfigReply
	if err := raw.Of(cl).Ask(ctx, protocol.OpConfig, "", &adminwire.Config{Reload: true}, &reply); err != nil {
		return err
	}
	facts := reloadFacts{Now: []changeFacts{}, Later: []changeFacts{}, Problems: append([]string{}, reply.Problems...)}
	for _, k := range reply.Keys {
		one := changeFacts{k.Name, k.Before, k.Value, k.Origin}
		if k.Restart {
			facts.Later = append(facts.Later, one)
		} else {
			facts.Now = append(facts.Now, one)
		}
	}
	if len(facts.Problems) > 0 {
		if forPeople(c) {
			return cli.WithCode(cli.ExitConfig, errors.New("nothing was changed:\n"+strings.Join(facts.Problems, "\n")))
		}
		return errors.Join(c.Object(facts, nil), cli.WithCode(cli.ExitConfig, nil))
	}
	if slices.ContainsFunc(facts.Now, changeFacts.ofNewTopics) {
		c.Notice("topic.* and durability apply to new topics; millrace topics set TOPIC NAME=VALUE changes an existing one")
	}
	return c.Object(facts, facts.print)
}

// ofNewTopics reports whether a key affects only new topics.
func (f changeFacts) ofNewTopics() bool {
	return f.Key == "durability" || strings.HasPrefix(f.Key, "topic.")
}

// print writes a table of the changed keys, with those that apply now first.
func (f *reloadFacts) print(w io.Writer) {
	table := cli.NewTextTable()
	for _, one := range f.Now {
		table.Add([]string{"now", one.Key, one.Before + " → " + one.Value, one.Origin})
	}
	for _, one := range f.Later {
		table.Add([]string{"next start", one.Key, one.Before + " → " + one.Value, one.Origin})
	}
	if len(f.Now)+len(f.Later) == 0 {
		fmt.Fprintln(w, "nothing changed")
		return
	}
	fmt.Fprint(w, table)
}

// LogLevel is the command debug log-level.
var LogLevel = cli.Command{
	Name:    "debug log-level",
	Args:    "[LEVEL]",
	MaxArgs: 1,
	Summary: "Show or set a broker's log level",
	Help: "LEVEL is debug, info, warn or error. With --for, the configured log.level returns after that time, even if this command is " +
		"killed. Otherwise the level lasts until it is set again, a reload changes log.level, or the broker stops. Without " +
		"LEVEL, it prints the current level.",
	Examples: "millrace debug log-level debug --for 5m   # debug logging for five minutes\n" +
		"millrace debug log-level                  # print the current level\n",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		how := fs.String("for", "", "restore the configured level after `DURATION`")
		return func(ctx context.Context, c *cli.Call) error {
			var m adminwire.LogLevel
			if len(c.Args) > 0 {
				m.Level = strings.ToLower(c.Args[0])
			}
			if *how != "" {
				d, err := parse.Duration(*how)
				switch {
				case err != nil:
					return cli.Usagef("--for: %v", err)
				case m.Level == "":
					return cli.Usagef("--for needs a LEVEL")
				case d < time.Millisecond || d > adminwire.MaxLevelMillis*time.Millisecond:
					return cli.Usagef("--for %s: 1ms to 24h", *how)
				}
				m.Millis = uint32(d.Milliseconds())
			}
			ctx, cancel := c.Deadline(ctx)
			defer cancel()
			return withNode(ctx, c, func(cl *client.Client) error { return logLevel(ctx, c, cl, &m) })
		}
	},
}

// levelFacts is the level of a log, as JSON shows it. The names are stable.
type levelFacts struct {
	Level       string  `json:"level"`
	Before      string  `json:"before"`
	Configured  string  `json:"configured"`
	LeftSeconds float64 `json:"left_seconds"` // 0 = the level does not expire
}

// logLevel sets the broker's log level as m says, or only asks for it if m names none. It prints the level and, if that
// is temporary, when the configured one returns.
func logLevel(ctx context.Context, c *cli.Call, cl *client.Client, m *adminwire.LogLevel) error {
	var reply adminwire.LogLevelReply
	if err := raw.Of(cl).Ask(ctx, protocol.OpLogLevel, "", m, &reply); err != nil {
		return err
	}
	facts := levelFacts{reply.Level, reply.Before, reply.Configured, float64(reply.LeftMillis) / 1000}
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprint(w, reply.Level)
		if reply.LeftMillis > 0 {
			fmt.Fprintf(w, " for %s, then %s", time.Duration(reply.LeftMillis)*time.Millisecond, reply.Configured)
		}
		fmt.Fprintln(w)
	})
}

// Log is the command debug log.
var Log = cli.Command{
	Name:     "debug log",
	Summary:  "Print the last lines of a broker's log",
	Help:     "A broker keeps the last 1,000 lines of its log, each truncated to 1 KiB. Payloads are never logged.",
	Examples: "millrace debug log -n 20      # the last 20 lines\n",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		n := fs.Int("n", 1000, "at most `N` lines")
		return func(ctx context.Context, c *cli.Call) error {
			if *n < 0 {
				return cli.Usagef("-n %d: 0 or more", *n)
			}
			ctx, cancel := c.Deadline(ctx)
			defer cancel()
			return withNode(ctx, c, func(cl *client.Client) error {
				lines, err := LogLines(ctx, cl)
				if err != nil {
					return err
				}
				rows := c.Rows("line")
				for _, line := range lines[max(0, len(lines)-*n):] {
					if forPeople(c) {
						fmt.Fprintln(c.Stdout, cli.Printable(line))
						continue
					}
					rows.Add(line)
				}
				if forPeople(c) {
					return nil
				}
				return rows.Flush()
			})
		}
	},
}

// LogLines asks for all lines of the log that the broker still has.
func LogLines(ctx context.Context, cl *client.Client) (lines []string, err error) {
	var ask adminwire.LogLines
	for {
		var page adminwire.LogLinesReply
		if err := raw.Of(cl).Ask(ctx, protocol.OpLogLines, "", &ask, &page); err != nil {
			return nil, err
		}
		lines = append(lines, page.Lines...)
		if !page.More || page.Last <= ask.After {
			return lines, nil
		}
		ask.After = page.Last
	}
}
