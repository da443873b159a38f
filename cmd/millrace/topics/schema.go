package topics

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

const (
	// oneSchema sets up the examples of schema.
	oneSchema = `millrace topics create invoices; echo '{"type":"object","required":["id"]}' > invoice.json; millrace schema set invoices invoice.json -q`
	// maxSchemaFile bounds a schema with its white space, in bytes.
	maxSchemaFile = 4 << 20
)

// SchemaSet is the command schema set.
var SchemaSet = cli.Command{
	Name:    "schema set",
	Args:    "TOPIC FILE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Give a topic a JSON Schema",
	Help: "# Versions\n" +
		"The broker then refuses values that do not match. FILE holds a schema of draft 2020-12; - is standard input. A " +
		"changed schema or mode becomes a new version, and repeating the command changes nothing.\n" +
		"# Checking existing messages\n" +
		"The command first validates the topic's recent messages and recurring schedules, and shows those that fail. If " +
		"any does, or if you may not read them, it needs --yes. With --mode warn the broker counts violations and " +
		"refuses nothing, so --yes is not needed.",
	Prepare: oneSchema,
	Examples: "millrace schema set invoices invoice.json --mode warn # count violations during a rollout\n" +
		"millrace schema set invoices invoice.json # refuse them",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		mode := cli.ChoiceVar(fs, "mode", string(client.SchemaEnforce), "`MODE` for values that do not match: enforce or warn", string(client.SchemaWarn))
		yes := fs.Bool("yes", false, "set the schema even if recent messages fail it")
		recent := recentFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			topic, mode := c.Args[0], client.SchemaMode(*mode)
			document, err := readSchema(ctx, c, c.Args[1])
			if err != nil {
				return err
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				now, err := cl.DescribeSchema(ctx, topic, 0)
				if err != nil || now.Mode != mode || !bytes.Equal(now.Document, document) { // the check reports a lasting error
					if err := checkBeforeSet(ctx, c, cl, document, *recent, *yes || mode == client.SchemaWarn); err != nil {
						return err
					}
				}
				s, changed, err := cl.SetSchema(ctx, topic, document, mode)
				if err != nil {
					return err
				}
				f := schemaFactsOf(&s)
				f.Result = "unchanged"
				if changed {
					f.Result = "set"
				}
				return c.Object(f, func(w io.Writer) {
					fmt.Fprintf(w, "%s: version %d of the schema of %s, mode %s\n", f.Result, f.Version, topic, f.Mode)
				})
			})
		}
	},
}

func recentFlag(fs *flag.FlagSet) *int64 {
	recent := new(int64)
	cli.CountVar(fs, recent, "recent", 1000, "validate about `N` recent messages, from the ends of all partitions")
	return recent
}

// readSchema reads a JSON Schema from a file, or from standard input if name is "-". It compiles the schema, so that
// errors and warnings appear before the broker is asked. The result has no white space, like the broker's copy, with
// which schema set compares it.
func readSchema(ctx context.Context, c *cli.Call, name string) ([]byte, error) {
	var in io.Reader
	if name == "-" {
		in, name = c.Input(ctx), "standard input"
	} else {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	text, err := io.ReadAll(io.LimitReader(in, maxSchemaFile+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxSchemaFile {
		return nil, fmt.Errorf("%s: a schema file has at most %s", name, cli.HumanSize(maxSchemaFile))
	}
	document, schema, err := schemawire.Compile(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	for _, warning := range schema.Warnings(parse.Suggestion) {
		c.Notice("warning: %s: %s", name, warning)
	}
	return []byte(document), nil
}

// checkBeforeSet validates about recent of the topic's latest messages against a new schema, and shows those that fail,
// because the broker would refuse such messages from now on. A failing message, or a check that cannot be made, stops
// schema set unless anyway is set (--yes or --mode warn). An unknown topic and an interrupt always stop it.
func checkBeforeSet(ctx context.Context, c *cli.Call, cl *client.Client, document []byte, recent int64, anyway bool) error {
	check, err := raw.Of(cl).CheckSchema(ctx, c.Args[0], document, uint64(recent))
	switch {
	case errors.Is(err, protocol.UnknownTopic), ctx.Err() != nil:
		return err
	case err != nil && anyway:
		c.Notice("recent messages were not checked: %s", cli.ErrorText(err))
	case err != nil:
		return verb.Advised("cannot check recent messages: "+cli.ErrorText(err)+"; nothing was changed (--yes sets the schema anyway)", err)
	case check.Failed > 0:
		printSchemaCheck(c.Stderr, &check)
		if !anyway {
			return errors.New("nothing was changed: the broker would refuse such messages; --yes sets the schema anyway, and --mode warn only counts them")
		}
	case check.Incomplete > 0:
		printSchemaCheck(c.Stderr, &check)
	}
	return nil
}

// printSchemaCheck prints the messages that fail a schema, each with the rule that it breaks, and the totals.
func printSchemaCheck(w io.Writer, check *raw.SchemaCheck) {
	for _, f := range check.Failures {
		where := f.Address.String()
		if f.Cron != "" {
			where = "schedule " + f.Cron
		}
		fmt.Fprintf(w, "%s: %s: %s: %s\n", where, f.Path, f.Rule, f.Detail)
	}
	if more := check.Failed - uint64(len(check.Failures)); more > 0 {
		fmt.Fprintf(w, "and %d more\n", more)
	}
	fmt.Fprintf(w, "%s checked, %d failed\n", display.Count(check.Checked, "message"), check.Failed)
	if check.Incomplete > 0 {
		fmt.Fprintf(w, "the latest messages of %s were not checked: a transaction is open, or there is no leader\n",
			cli.Plural(check.Incomplete, "partition"))
	}
}

// SchemaCheck is the command schema check.
var SchemaCheck = cli.Command{
	Name:    "schema check",
	Args:    "TOPIC [FILE]",
	MinArgs: 1, MaxArgs: 2,
	Summary: "Validate a topic's recent messages against a schema",
	Help: "Without FILE it uses the topic's schema. It also validates the messages of recurring schedules, changes nothing, shows the first 20 " +
		`failures, and exits with 1 if there are any. With -o json: {"topic","checked","failed","failures":[{"address","cron","path","rule","detail"}]}.`,
	Prepare:  oneSchema,
	Examples: "millrace schema check invoices invoice.json --recent 100000 # before a change",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		recent := recentFlag(fs)
		return func(ctx context.Context, c *cli.Call) (err error) {
			var s client.Schema
			if len(c.Args) == 2 {
				if s.Document, err = readSchema(ctx, c, c.Args[1]); err != nil {
					return err
				}
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) (err error) {
				if s.Document == nil {
					if s, err = cl.DescribeSchema(ctx, c.Args[0], 0); err != nil {
						return err
					}
				}
				check, err := raw.Of(cl).CheckSchema(ctx, c.Args[0], s.Document, uint64(*recent))
				if err != nil {
					return err
				}
				err = c.Object(schemaCheckFactsOf(c.Args[0], &check), func(w io.Writer) { printSchemaCheck(w, &check) })
				if err == nil && check.Failed > 0 {
					err = fmt.Errorf("the schema would refuse %s", display.Count(check.Failed, "message"))
				}
				return err
			})
		}
	},
}

type schemaCheckFacts struct {
	Topic      string               `json:"topic"`
	Checked    uint64               `json:"checked"`
	Incomplete int                  `json:"incomplete_partitions,omitzero"`
	Failed     uint64               `json:"failed"`
	Failures   []schemaFailureFacts `json:"failures"`
}

type schemaFailureFacts struct {
	Address string `json:"address,omitempty"`
	Cron    string `json:"cron,omitempty"`
	Path    string `json:"path"`
	Rule    string `json:"rule"`
	Detail  string `json:"detail"`
}

// schemaCheckFactsOf converts the result of a check to its JSON form. A failure in the message of a recurring schedule
// has the schedule's name in place of an address.
func schemaCheckFactsOf(topic string, check *raw.SchemaCheck) schemaCheckFacts {
	facts := schemaCheckFacts{Topic: topic, Checked: check.Checked, Failed: check.Failed, Failures: []schemaFailureFacts{}}
	facts.Incomplete = check.Incomplete
	for _, f := range check.Failures {
		one := schemaFailureFacts{Cron: f.Cron, Path: f.Path, Rule: f.Rule, Detail: f.Detail}
		if f.Cron == "" {
			one.Address = f.Address.String()
		}
		facts.Failures = append(facts.Failures, one)
	}
	return facts
}

// SchemaShow is the command schema show.
var SchemaShow = cli.Command{
	Name:    "schema show",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Print a topic's schema",
	Help: "The schema goes to standard output, so that `schema set` can read it. Its version, mode and violations go to standard error. " +
		`With -o json: {"topic","version","oldest","latest","mode","created","violations","schema"}.`,
	Prepare:  oneSchema,
	Examples: "millrace schema show invoices --version 1 | millrace schema set invoices - # go back to an earlier version",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var version int64
		cli.CountVar(fs, &version, "version", 0, "show version `N`, one of the last 10, instead of the latest")
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				s, err := cl.DescribeSchema(ctx, c.Args[0], uint32(min(version, math.MaxUint32)))
				if err != nil {
					return err
				}
				view, err := manage.AvailabilityOf(ctx, cl, s.Topic)
				if err != nil {
					return err
				}
				verb.WarnIfStale(c, view)
				if missing := view.Unavailable(s.Topic); len(missing) > 0 {
					c.Alert("the violations leave out %s: %v", manage.PartitionsInWords(missing), view.Reason(s.Topic))
				}
				var indented bytes.Buffer
				if err := json.Indent(&indented, s.Document, "", "  "); err != nil {
					return err
				}
				f := schemaFactsOf(&s)
				return c.Object(f, func(w io.Writer) {
					state := display.Count(s.Violations, "violation")
					if s.Version != s.Latest {
						state = fmt.Sprintf("replaced by version %d", s.Latest)
					}
					c.Notice("version %d of the schema of %s, mode %s, set %s; %s", s.Version, s.Topic, s.Mode, f.Created, state)
					fmt.Fprintf(w, "%s\n", &indented)
				})
			})
		}
	},
}

// schemaFacts is the JSON form of a version of a schema.
type schemaFacts struct {
	Result     string            `json:"result,omitempty"` // what the command did
	Topic      string            `json:"topic"`
	Version    uint32            `json:"version"`
	Oldest     uint32            `json:"oldest"`
	Latest     uint32            `json:"latest"`
	Mode       client.SchemaMode `json:"mode"`
	Created    string            `json:"created"`
	Violations uint64            `json:"violations"`
	Schema     json.RawMessage   `json:"schema"`
}

func schemaFactsOf(s *client.Schema) schemaFacts {
	return schemaFacts{Topic: s.Topic, Version: s.Version, Oldest: s.Oldest, Latest: s.Latest, Mode: s.Mode, Created: s.Created.Format(time.RFC3339),
		Violations: s.Violations, Schema: s.Document}
}

// SchemaLs is the command schema ls.
var SchemaLs = cli.Command{
	Name:     "schema ls",
	Summary:  "List the topics that have a schema",
	Prepare:  oneSchema,
	Examples: "millrace schema ls # with the version in force and the oldest that is kept",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				out := c.Rows("topic", "version", "oldest", "mode", "created")
				for s, err := range cl.Schemas(ctx, "") {
					if err != nil {
						return err
					}
					out.Add(s.Topic, s.Version, s.Oldest, string(s.Mode), s.Created.Format(time.RFC3339))
				}
				view, err := manage.NodeAvailability(ctx, cl)
				verb.WarnIfStale(c, view)
				return errors.Join(err, out.Flush())
			})
		}
	},
}

// SchemaRm is the command schema rm.
var SchemaRm = cli.Command{
	Name:    "schema rm",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Remove a topic's schema",
	Help:     "All its versions are removed, and the topic accepts any value.",
	Prepare:  oneSchema,
	Examples: "millrace schema rm invoices --yes # without asking",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		consent := verb.ConsentFlags(fs, "removed")
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				topic := c.Args[0]
				ctx, err := verb.BindToPrompt(ctx, cl, consent.Dry, protocol.OpSchemaDelete, topic, "")
				if err != nil {
					return err
				}
				s, err := cl.DescribeSchema(ctx, topic, 0)
				if err != nil {
					return err
				}
				what := fmt.Sprintf("the schema of %s (%s)", topic, display.Count(s.Latest-s.Oldest+1, "version"))
				ok, err := consent.Ask(c, topic, "This removes "+what+".")
				if ok {
					err = cl.DeleteSchema(ctx, topic)
				}
				if err != nil {
					return err
				}
				result := consent.Verb("removed", "would remove")
				return c.Object(map[string]string{"result": result, "topic": topic}, func(w io.Writer) { fmt.Fprintln(w, result, what) })
			})
		}
	},
}
