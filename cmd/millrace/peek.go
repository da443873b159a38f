package main

import (
	"context"
	"flag"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
)

var peekCommand = cli.Command{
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
		var o queues.PeekOptions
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
				return verb.AdviseSubscription(c.Args[0], o.Group, queues.Peek(ctx, c, cl, &o))
			})
		}
	},
}
