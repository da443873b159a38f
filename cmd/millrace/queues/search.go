package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// SearchCommand is the command search.
var SearchCommand = cli.Command{
	Name:    "search",
	Args:    "KEY",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Find a key in all topics",
	Help: "# What is searched\n" +
		"It searches every topic that the user may describe and read. In each, it examines the newest messages, and the " +
		"newest delayed batches up to 100,000 batches or 64 MiB. It prints at most 20 matches of each partition. To " +
		"examine all stored messages, use trace TOPIC --key KEY.\n" +
		"The ID of a Python task's handle or of a Django result finds its job too, whatever its age.\n" +
		"# Output and exit codes\n" +
		`With -o json, one line each: {"message","at","state"}. message is an address or a ticket, at is when it was ` +
		"published or is due, and state names each queue that has leased or settled it. The exit code is 3 if there is " +
		"no match.",
	Prepare:  `millrace produce orders paid -k o-1 -q; millrace produce emails reminder -k o-1 --delay 1h -q`,
	Examples: "millrace search o-1 # an order and its delayed reminder",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var depth int64
		cli.CountVar(fs, &depth, "depth", jobs.DefaultDepth, "examine the newest `N` messages of each partition")
		return func(ctx context.Context, c *cli.Call) error {
			if depth == 0 {
				return cli.Usagef("search: --depth must be at least 1")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return searchKey(ctx, c, cl, uint64(depth)) })
		}
	},
}

// searchKey looks for a key among the newest depth messages of every partition, and prints each match with its state in
// the topic's queues. It skips topics that the user may not read, and reports partitions that it could not search.
func searchKey(ctx context.Context, c *cli.Call, cl *client.Client, depth uint64) error {
	out, found := c.Rows("message", "at", "state"), false
	var failed []error
	view, err := manage.AvailabilityOf(ctx, cl, "")
	if err != nil {
		return err
	}
	search := jobs.KeySearch{Client: cl, View: view, Key: c.Args[0], Depth: depth}
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			return errors.Join(err, out.Flush())
		}
		inPartition := search.InTopic(ctx, t.Name)
		for n := range t.Partitions {
			// Skip an unavailable partition. verb.Omitted reports them all together below.
			if view.Skip(t.Name, n) {
				continue
			}
			if search.HidesMessages(ctx, t.Name, n) {
				c.Alert("%s/%d has an open transaction; the messages in and behind it are not searched", t.Name, n)
			}
			matches, more, err := inPartition(n)
			if errors.Is(err, protocol.Denied) {
				break
			}
			if ctx.Err() != nil {
				return errors.Join(ctx.Err(), out.Flush())
			}
			if err != nil {
				failed = append(failed, fmt.Errorf("%s/%d was not searched: %w", t.Name, n, err))
			}
			for _, m := range matches {
				var states []string
				if m.Offset == protocol.NoStop {
					states = []string{"delayed"}
				}
				for _, q := range m.Queues {
					states = append(states, q.State+" in "+q.Queue)
				}
				out.Add(jobs.Name(t.Name, n, m.Offset, m.Ticket), TimeText(m.At), strings.Join(states, ", "))
				found = true
			}
			if more {
				c.Notice("%s/%d has more matches; trace --key lists all", t.Name, n)
			}
		}
	}
	if err := verb.Omitted(view); err != nil {
		failed = append(failed, err)
	}
	if !found && len(failed) == 0 {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no message with the key %q among the newest %d of each partition", c.Args[0], depth))
	}
	return errors.Join(append(failed, out.Flush())...)
}
