package queues

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// PeekCommand is the command peek.
var PeekCommand = cli.Command{
	Name:    "peek",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show a queue's messages without leasing them",
	Help: "# States\n" +
		"Shows the state of each unsettled message in the queue: ready, leased (with holder and deadline) or retrying " +
		"(with the time of the next attempt). It leases nothing and uses no attempt. delay ls shows delayed messages, " +
		"and dlq ls dead ones.\n" +
		"# JSON output\n" +
		`-o json prints one object per line, as consume does, plus "state","attempts","until" (lease expiry or next ` +
		`attempt) and "holder", and "error" after a failed attempt. A message that was removed meanwhile has no ` +
		"timestamp.",
	Prepare: `millrace produce emails hi -q; millrace queues create emails mailer`,
	Examples: "millrace peek emails --queue mailer # ready, leased and retrying messages\n" +
		"millrace peek emails --queue mailer --state retrying -n 5 # five messages that failed",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o PeekOptions
		var partition verb.Partition
		fs.StringVar(&o.Group, "queue", "", "`QUEUE` to show")
		state := cli.ChoiceVar(fs, "state", "any", "show messages of this `STATE` only: ready, leased, retrying, or any", "ready", "leased", "retrying")
		cli.CountVar(fs, &o.Most, "count-max", 20, "show `N` messages; 0 = all")
		cli.Alias(fs, "n", "count-max")
		verb.PartitionVar(fs, &partition, "show partition `N` only")
		return func(ctx context.Context, c *cli.Call) error {
			if o.Group == "" {
				return cli.Usagef("peek: --queue NAME expected")
			}
			o.State, o.Partition = *state, partition.Chosen()
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				return verb.AdviseSubscription(c.Args[0], o.Group, Peek(ctx, c, cl, &o))
			})
		}
	},
}

// PeekOptions select the messages that Peek prints.
type PeekOptions struct {
	Group     string
	State     string // any, ready, leased or retrying
	Most      int64  // messages; 0 = all
	Partition *uint32
}

// peekPrinter prints the messages of a queue.
type peekPrinter struct {
	c   *cli.Call
	now time.Time
	out *cli.RowPrinter // nil with -o json
}

// Peek prints messages from a queue of the topic c.Args[0].
//
// Errors: those of the client.
func Peek(ctx context.Context, c *cli.Call, cl *client.Client, o *PeekOptions) error {
	partitions, err := manage.SelectPartitions(ctx, cl, c.Args[0], o.Partition)
	if err != nil {
		return err
	}
	p := peekPrinter{c: c, now: c.Now()}
	if c.Output != cli.OutputJSON {
		p.out = c.Rows("message", "state", "attempts", "until", "holder", "key", "value", "error")
	}
	view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	selected := jobs.Peek{Topic: c.Args[0], Queue: o.Group, Partitions: partitions, State: o.State, Most: o.Most}
	if err := selected.Each(ctx, cl, view, p.print); err != nil {
		return err
	}
	if p.out != nil {
		err = p.out.Flush()
	}
	noteHeld(ctx, c, cl, o.Group)
	return errors.Join(verb.Omitted(view), err)
}

// noteHeld tells the user if the queue has messages that peek could not list, because they wait behind an open
// transaction. The list is valid without the note, so an error only omits it.
func noteHeld(ctx context.Context, c *cli.Call, cl *client.Client, queue string) {
	held, err := manage.PinnedByTransactions(ctx, raw.Of(cl), c.Args[0], queue)
	if err == nil && held.Messages > 0 {
		c.Alert("Not shown: %s.", held)
	}
}

// print shows one message of a queue with its state: as a row, or as the JSON of consume with the queue's fields added.
// item.Record is nil if the message has been removed from the log meanwhile, and only its state is then shown.
func (p *peekPrinter) print(item jobs.Peeked) error {
	topic, r := p.c.Args[0], item.Record
	var rec protocol.Record
	if r != nil {
		rec = r.Record
	}
	if p.out != nil {
		until := any(Until{item.At, p.now})
		if p.c.Output == cli.OutputCSV {
			until = TimeText(item.At)
		}
		p.out.Add(protocol.Address{Topic: topic, Partition: item.Partition, Offset: item.Offset}.String(), item.State.String(), item.Attempts,
			until, item.Holder, shown(p.c, rec.Key), shown(p.c, rec.Value), shown(p.c, []byte(item.LastError)))
		return p.out.Err()
	}
	rec.Offset = item.Offset
	line := record.AppendJSON(nil, topic, item.Partition, &rec)
	line = bytes.TrimSuffix(line, []byte("}\n"))
	if r != nil {
		line = fmt.Appendf(line, `,"lane":%q`, r.Lane)
	}
	line = fmt.Appendf(line, `,"state":%q,"attempts":%d,"until":%q,"holder":`, item.State.String(), item.Attempts, TimeText(item.At))
	line = record.AppendJSONString(line, []byte(item.Holder))
	if item.LastError != "" {
		line = record.AppendJSONString(append(line, `,"error":`...), bytes.ToValidUTF8([]byte(item.LastError), []byte("\uFFFD")))
	}
	line = append(line, "}\n"...)
	_, err := p.c.Stdout.Write(line)
	return err
}

// shown formats a key or value for a cell. Only text output truncates it.
func shown(c *cli.Call, b []byte) string {
	if c.Output == cli.OutputCSV {
		text, base := record.TextOrBase64(b)
		return text + base
	}
	return verb.FirstLine(string(b), 60)
}
