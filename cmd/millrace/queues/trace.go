package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// TraceCommand is the command trace.
var TraceCommand = cli.Command{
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
				return Trace(ctx, &named, cl, trace.Partition, trace.Ask)
			})
		}
	},
}

// traceOptions are the flags of trace.
type traceOptions struct {
	key            verb.Text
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
	if o.id != "" && (o.key.Given || o.header != "") {
		return m, cli.Usagef("trace: --id cannot be used with --key or --header")
	}
	searching := o.key.Given || o.header != "" || o.id != ""
	m = protocol.Trace{From: protocol.Start, To: protocol.End, Partition: o.partition.Number}
	if err := o.bounds(c, &m); err != nil {
		return m, err
	}
	arg := c.Args[0]
	switch {
	case o.key.Given && o.header != "":
		return m, cli.Usagef("trace: give --key or --header")
	case searching:
		if err := protocol.ValidTopic(arg); err != nil {
			return m, cli.Usagef("trace: with --key and --header a topic is expected: %w", err)
		}
		switch {
		case o.key.Given:
			m.Kind, m.Value = protocol.TraceKey, o.key.Value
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

// maxStatuses is how many messages of a search are shown with their current status, which takes a request for each queue.
const maxStatuses = 10

// Trace prints the history of the messages of the topic c.Args[0] that match ask, in one partition or all.
//
// Errors: those of the client; ExitNotFound where there is no such message.
func Trace(ctx context.Context, c *cli.Call, cl *client.Client, chosen *uint32, ask protocol.Trace) error {
	trace := jobs.Trace{Topic: c.Args[0], Partition: chosen, Ask: ask}
	view, err := manage.AvailabilityOf(ctx, cl, trace.Topic)
	if err != nil {
		return err
	}
	var rows *cli.RowPrinter
	if c.Output == cli.OutputJSON || c.Output == cli.OutputCSV {
		rows = c.Rows("message", "kind", "at", "index", "attempt", "lease", "until", "subscription", "actor", "reason", "dead_letter", "copy", "parent", "continued_by")
	}
	stoppedAt := trace.StoppedAt(ctx, cl, view)
	messages := 0
	err = trace.Each(ctx, cl, view, func(string) bool { return true }, func(h *jobs.History) error {
		messages++
		if rows != nil {
			return addEvents(ctx, rows, cl, h)
		}
		return printHistory(ctx, c, cl, h, messages)
	})
	if err != nil {
		return absent(trace.Topic, &trace.Ask, err)
	}
	if rows != nil {
		if err := rows.Flush(); err != nil {
			return err
		}
	}
	if messages > 0 || len(view.Skipped) > 0 {
		if stoppedAt != "" {
			c.Alert("a transaction is open at %s; the messages in and behind it are not searched", stoppedAt)
		}
		return verb.Omitted(view)
	}
	if stoppedAt != "" {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no such message in %s so far: the search ended at %s, whose transaction is still open",
			trace.Topic, stoppedAt))
	}
	return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no such message in %s", trace.Topic))
}

// absent turns the broker's OFFSET_OUT_OF_RANGE for a trace into a not-found error that says why: the message is in an
// uncommitted transaction, was compacted away, or is outside the partition's range, or the ticket is unknown. Other
// errors are returned unchanged.
func absent(topic string, ask *protocol.Trace, err error) error {
	var outside *protocol.Error
	if !errors.As(err, &outside) || outside.Code != protocol.OffsetOutOfRange {
		return err
	}
	if activity.IsUncommitted(outside) {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s; %s", outside.Detail, outside.Hint))
	}
	switch ask.Kind {
	case protocol.TraceOffset:
		if outside.From <= ask.Offset && ask.Offset < outside.To {
			return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no such message: compaction or a repair left a gap at %s",
				protocol.Address{Topic: topic, Partition: ask.Partition, Offset: ask.Offset}))
		}
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no such message: %s/%d has [%d, %d)", topic, ask.Partition, outside.From, outside.To))
	case protocol.TraceTicket:
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no such ticket: %s never existed, or its record was removed from the log",
			protocol.Ticket{Topic: topic, Partition: ask.Partition, Index: ask.Offset}))
	}
	return err
}

// addEvents adds a row for each event in a message's history. The event at which a delayed message became due also says
// how late that was.
func addEvents(ctx context.Context, rows *cli.RowPrinter, cl *client.Client, h *jobs.History) error {
	due := uint64(0)
	for i := range h.Events {
		e := &h.Events[i]
		reason, letter, copied := e.Reason, "", ""
		if fate, found := h.Letter(e); found {
			letter, copied = fate.Letter.String(), fate.Copy
		}
		switch e.Kind {
		case protocol.TraceScheduled, protocol.TraceMoved:
			due = e.Until
		case protocol.TraceFired:
			// Say how late the message became due, by the same rule as the timeline.
			if due != 0 && e.At >= due {
				reason = strings.TrimSuffix(cli.HumanSpan(time.Duration(e.At-due))+" after it was due, "+reason, ", ")
			}
		}
		rows.Add(h.Name(), e.Kind.String(), TimeText(e.At), e.Index, e.Attempt, e.Lease, TimeText(e.Until), e.Subscription, e.Actor, reason, letter, copied,
			flow.ParentIn(e), h.ContinuedBy(ctx, cl, e))
	}
	return rows.Err()
}

// printHistory prints the text form of one message's trace: a heading with its key, size, time and attempts, its
// current state in each queue, its timeline, and what became of its dead letters. number counts the messages from 1.
// The state costs a request for each queue, so only the first maxStatuses messages get it.
func printHistory(ctx context.Context, c *cli.Call, cl *client.Client, h *jobs.History, number int) error {
	head, events := h.Name(), h.Events
	if events[0].Offset != protocol.NoStop { // a message that is still delayed has no offset to read
		err := jobs.ReadAt(ctx, cl, h.Topic, h.Partition, []uint64{events[0].Offset}, func(_ int, r *client.Record) error {
			switch {
			case r == nil:
				head += "  gone"
				return nil
			case r.Key != nil:
				head += "  key=" + verb.FirstLine(string(r.Key), 60)
			}
			head += "  " + cli.HumanSize(int64(len(r.Value)))
			return nil
		})
		if err != nil {
			return err
		}
	}
	for i := range events {
		if events[i].At != 0 {
			head += "  " + TimeText(events[i].At)
			break
		}
	}
	for _, a := range attemptsOf(events) {
		head += "  " + a
	}
	var b strings.Builder
	if number > 1 {
		b.WriteString("\n")
	}
	b.WriteString(head + "\n")
	if number <= maxStatuses {
		for _, s := range h.Statuses(ctx, cl) {
			b.WriteString("now " + StatusText(s.Queue, s.JobStatus))
		}
	}
	b.WriteString(record.Timeline(h.Topic, h.Partition, events))
	for _, name := range slices.Sorted(maps.Keys(h.Letters)) {
		fate := h.Letters[name]
		fmt.Fprintf(&b, "dead letter %s of %s: %s\n", fate.Letter, cli.Printable(name), strings.TrimSuffix(fate.State+" to "+fate.Copy, " to "))
	}
	_, err := io.WriteString(c.Stdout, b.String())
	return err
}

// attemptsOf returns, for the heading of a trace, the highest attempt that each queue made at a message with the events
// life. The queue's name is left out if only one delivered it.
func attemptsOf(life []protocol.TraceEvent) (texts []string) {
	var names []string
	most := map[string]uint16{}
	for i := range life {
		e := &life[i]
		if e.Kind != protocol.TraceDelivered {
			continue
		}
		if most[e.Subscription] == 0 {
			names = append(names, e.Subscription)
		}
		most[e.Subscription] = max(most[e.Subscription], e.Attempt)
	}
	for _, name := range names {
		if len(names) == 1 {
			return []string{fmt.Sprintf("attempts %d", most[name])}
		}
		texts = append(texts, fmt.Sprintf("attempts of %s: %d", cli.Printable(name), most[name]))
	}
	return texts
}
