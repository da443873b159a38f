package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// DelayPeek is the command delay peek.
var DelayPeek = cli.Command{
	Name:    "delay peek",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show the next delayed messages with their values",
	Help: `They are listed by due time, over all partitions. With -o json, one line each: {"ticket","due","truncated","key","value","headers"}. ` +
		"A key is cut to 256 bytes and a value to 4,096. Both are null if the user may not read the topic.",
	Prepare:  threeDelayed,
	Examples: "millrace delay peek emails -n 2 # the two that are due first",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var most int64
		cli.CountVar(fs, &most, "count-max", 20, "show `N` messages, at most 10,000")
		cli.Alias(fs, "n", "count-max")
		return func(ctx context.Context, c *cli.Call) error {
			if most < 1 || most > 10_000 { // the broker examines all tickets for each page
				return cli.Usagef("delay peek: -n must be from 1 to 10,000; delay ls lists all tickets")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return peekDelayed(ctx, c, cl, most) })
		}
	},
}

// peekDelayed prints up to most delayed messages of a topic, in the order in which they are due; 0 means all. It skips
// unavailable partitions, and reports them as an error at the end.
func peekDelayed(ctx context.Context, c *cli.Call, cl *client.Client, most int64) error {
	topic := c.Args[0]
	view, err := manage.AvailabilityOf(ctx, cl, topic)
	if err != nil {
		return err
	}
	partitions, err := view.Available(ctx, cl, topic, nil)
	if err != nil {
		return err
	}
	cell := func(b []byte) string {
		cut := ""
		if short := jobwire.Prefix(b, 60); c.Output != cli.OutputCSV && len(short) < len(b) {
			b, cut = short, "…"
		}
		text, base := record.TextOrBase64(b)
		return text + base + cut
	}
	out := c.Rows("ticket", "due", "key", "value")
	for d, err := range jobs.ByDue(ctx, cl, topic, partitions, jobs.DuePosition{}) {
		ticket, r := protocol.Ticket{Topic: topic, Partition: d.Partition, Index: d.Index}.String(), d.Record()
		if err == nil && c.Output == cli.OutputJSON {
			_, err = fmt.Fprintf(c.Stdout, `{"ticket":%q,"due":%q,"truncated":%t,%s}`+"\n", ticket, TimeText(d.Due), d.Truncated, recordjson.AppendContent(nil, &r))
		} else if err == nil {
			out.Add(ticket, TimeText(d.Due), cell(r.Key), cell(r.Value))
		}
		// If most was 0, it becomes negative here, and never ends the loop.
		if most--; err != nil || most == 0 {
			return errors.Join(err, verb.Omitted(view), out.Flush())
		}
	}
	return errors.Join(verb.Omitted(view), out.Flush())
}
