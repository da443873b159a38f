package main

import (
	"context"
	"flag"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

var traceCommand = cli.Command{
	Name:    "trace",
	Args:    "ADDRESS | TICKET | TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show the history of a message",
	Help: "# Selecting messages\n" +
		"Selects messages by address (orders/3@45678), by ticket (orders/3#17), or in a TOPIC by --key, --header or --id; " +
		"--last, --from and --to limit the search. Without --to it includes the first 50 delayed matches of each " +
		"partition. The ID of a Python task's handle or of a Django result selects its job, whatever these limits are.\n" +
		"# The history\n" +
		"The history is read from the log, so it ends with retention. For the first ten messages, the current state in " +
		"each queue is printed above the history. The trace of an address or ticket also names its dead letter and the " +
		"copy that a redrive made.\n" +
		"# Flows\n" +
		"The first event of a step names the job that returned it. The current state of a job that continued names its " +
		"next job, or counts the parts of its batch. jobs flow shows all steps.\n" +
		"# Output and exit codes\n" +
		"With -o json, one line per event: " +
		`{"message","kind","at","index","attempt","lease","until","subscription","actor","reason","dead_letter","copy","parent","continued_by"}. ` +
		"The exit code is 3 if there is no such message, or if a transaction was aborted or is still open and so hides it.",
	Prepare: `millrace produce orders a b -k o-1 -q`,
	Examples: "millrace trace orders/0@1 # when it was published, delivered and acked\n" +
		"millrace trace orders --key o-1 --last 1h # all messages with a key",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o traceOptions
		fs.Var(&o.key, "key", "messages of TOPIC with this `KEY`")
		cli.Alias(fs, "k", "key")
		fs.StringVar(&o.header, "header", "", "messages of TOPIC with this header, `NAME=VALUE`, or NAME:VALUE if no message matches that")
		cli.Alias(fs, "H", "header")
		fs.StringVar(&o.id, "id", "", "the messages, Python task or Django result of TOPIC with this `ID`")
		fs.StringVar(&o.last, "last", "", "search the last `DURATION`, such as 1h")
		fs.StringVar(&o.from, "from", "", "`POSITION` to search from")
		fs.StringVar(&o.to, "to", "", "`POSITION` to search up to")
		verb.PartitionVar(fs, &o.partition, "search only partition `N`")
		return func(ctx context.Context, c *cli.Call) error {
			asks, err := o.query(c)
			if err != nil {
				return err
			}
			topic, _, _ := strings.Cut(c.Args[0], "/")
			named := *c
			named.Args = []string{topic}
			return verb.WithClient(ctx, &named, func(cl *client.Client) error {
				trace := jobs.Trace{Topic: topic, Partition: o.partition.Chosen(), Ask: asks}
				if err := trace.FindTask(ctx, cl, o.id); err != nil {
					return err
				}
				if err := o.findHeader(ctx, cl, &trace); err != nil {
					return err
				}
				return queues.Trace(ctx, &named, cl, trace.Partition, trace.Ask)
			})
		}
	},
}

// traceOptions are the flags of trace.
type traceOptions struct {
	key            textFlag
	header, id     string
	last, from, to string
	partition      verb.Partition
}

// findHeader sets the header that the trace searches for, if --header was given. The flag's text can be read as
// NAME=VALUE or as NAME:VALUE, so the topic's available partitions are asked which reading matches a message.
func (o *traceOptions) findHeader(ctx context.Context, cl *client.Client, trace *jobs.Trace) error {
	if o.header == "" {
		return nil
	}
	view, err := manage.AvailabilityOf(ctx, cl, trace.Topic)
	if err != nil {
		return err
	}
	return trace.FindHeader(ctx, cl, view, o.headers())
}

// headers returns the possible readings of --header, since both = and : can separate the name from the value.
func (o *traceOptions) headers() []jobs.Header { return jobs.SplitHeader(o.header, "=") }

// query builds the trace request from the argument and flags. The argument is a topic if --key, --header or --id asks
// for a search, and otherwise a ticket or an address, whose partition is then also stored in o.
func (o *traceOptions) query(c *cli.Call) (m protocol.Trace, err error) {
	if o.id != "" && (o.key.given || o.header != "") {
		return m, cli.Usagef("trace: --id cannot be used with --key or --header")
	}
	searching := o.key.given || o.header != "" || o.id != ""
	m = protocol.Trace{From: protocol.Start, To: protocol.End, Partition: o.partition.Number}
	if err := o.bounds(c, &m); err != nil {
		return m, err
	}
	arg := c.Args[0]
	switch {
	case o.key.given && o.header != "":
		return m, cli.Usagef("trace: give --key or --header")
	case searching:
		if err := protocol.ValidTopic(arg); err != nil {
			return m, cli.Usagef("trace: with --key and --header a topic is expected: %w", err)
		}
		switch {
		case o.key.given:
			m.Kind, m.Value = protocol.TraceKey, o.key.text
		case o.id != "":
			m.Kind, m.Name, m.Value = protocol.TraceHeader, protocol.IDHeader, o.id
		case len(o.headers()) == 0:
			return m, cli.Usagef("trace: --header %q is not NAME=VALUE or NAME:VALUE", o.header)
		}
		return m, nil
	case o.last != "" || o.from != "" || o.to != "" || o.partition.Given:
		return m, cli.Usagef("trace: --last, --from, --to and --partition require --key or --header")
	case strings.Contains(arg, "#"):
		t, err := protocol.ParseTicket(arg)
		if err != nil {
			return m, cli.Usagef("trace: %w", err)
		}
		m.Kind, m.Partition, m.Offset = protocol.TraceTicket, t.Partition, t.Index
	default:
		a, err := protocol.ParseAddress(arg)
		if err != nil {
			return m, cli.Usagef("trace: %w; a ticket is written TOPIC/PARTITION#INDEX; or name a topic with --key or --header", err)
		}
		m.Partition, m.Offset = a.Partition, a.Offset
	}
	o.partition = verb.Partition{Number: m.Partition, Given: true}
	return m, nil
}

// bounds sets the range that m searches from --from, --to and --last. --last 1h is short for --from -1h.
func (o *traceOptions) bounds(c *cli.Call, m *protocol.Trace) (err error) {
	if o.last != "" {
		if o.from != "" {
			return cli.Usagef("trace: --last and --from cannot be used together")
		}
		o.from = "-" + strings.TrimPrefix(o.last, "-")
	}
	if o.from != "" {
		if m.From, err = protocol.ParsePosition(o.from, c.Now()); err != nil {
			return cli.Usagef("trace: %w", err)
		}
	}
	if o.to != "" {
		if m.To, err = protocol.ParsePosition(o.to, c.Now()); err != nil {
			return cli.Usagef("trace: --to: %w", err)
		}
	}
	return nil
}
