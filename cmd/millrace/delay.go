package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

var delayLsCommand = cli.Command{
	Name:    "delay ls",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "List delayed messages",
	Help:     `They are listed in ticket order. With -o json, one line each: {"ticket","due","records","bytes","lane","key"}; bytes includes the frame.`,
	Prepare:  threeDelayed,
	Examples: `millrace delay ls emails --before +2h # what is due within two hours, with tickets`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var partition verb.Partition
		var most int64
		before := fs.String("before", "", "list messages due before `TIME`: "+parse.MomentForms)
		cli.CountVar(fs, &most, "count-max", 100, "list `N`; 0 = all")
		cli.Alias(fs, "n", "count-max")
		verb.PartitionVar(fs, &partition, "list partition `N` only")
		return func(ctx context.Context, c *cli.Call) error {
			var limit time.Time
			if *before != "" {
				var err error
				if limit, err = queues.ParseMoment(*before, c.Now()); err != nil {
					return cli.Usagef("delay ls: --before: %w", err)
				}
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return queues.ListDelayed(ctx, c, cl, partition.Chosen(), limit, most) })
		}
	},
}

var delayStatsCommand = cli.Command{
	Name:    "delay stats",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Count delayed messages by due time",
	Help:     `With -o json: {"topic","waiting","bytes","next","due":[{"within","waiting"}]}; the last bucket has no within and counts all later messages.`,
	Prepare:  threeDelayed,
	Examples: "millrace delay stats emails # a histogram of due times",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return queues.CountDelayed(ctx, c, cl) })
		}
	},
}

// threeDelayed sets up the examples of delay.
const threeDelayed = "millrace produce emails one two three --delay 1h -q"

const ticketHelp = "A TICKET, such as emails/0#17, is printed by produce --delay and delay ls. The exit code is 3 if the message " +
	"was not waiting, because it was already delivered or cancelled, or never existed. "

var delayCancelCommand = cli.Command{
	Name:    "delay cancel",
	Args:    "TICKET ...",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Cancel delayed messages",
	Help: ticketHelp + "A cancelled message is never delivered. Its ID stays taken for the rest of the topic's id_window, unless " +
		"--free-id is given, which also works for a message that was cancelled before.",
	Prepare:  threeDelayed,
	Examples: "millrace delay cancel emails/0#1 emails/0#2 # these are never delivered",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		free := fs.Bool("free-id", false, "let the message's ID be used again")
		return func(ctx context.Context, c *cli.Call) error {
			return eachTicket(ctx, c, "delay cancel", queues.TicketChange{Done: "cancelled", FreeIDs: *free})
		}
	},
}

var delayNowCommand = cli.Command{
	Name:    "delay now",
	Args:    "TICKET ...",
	MinArgs: 1, MaxArgs: -1,
	Summary:  "Deliver delayed messages now",
	Help:     ticketHelp + "The message becomes visible immediately.",
	Prepare:  threeDelayed,
	Examples: "millrace delay now emails/0#1 # without waiting for its due time",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			past := time.Unix(0, 0)
			return eachTicket(ctx, c, "delay now", queues.TicketChange{Done: "fired", Due: &past})
		}
	},
}

var delayMoveCommand = cli.Command{
	Name:    "delay move",
	Args:    "TICKET ...",
	MinArgs: 1, MaxArgs: -1,
	Summary:  "Reschedule delayed messages",
	Help:     ticketHelp + "Give the new time with --at.",
	Prepare:  threeDelayed,
	Examples: `millrace delay move emails/0#1 --at +10m # ten minutes from now instead`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		at := fs.String("at", "", "the new due `TIME`: "+parse.MomentForms)
		return func(ctx context.Context, c *cli.Call) error {
			if *at == "" {
				return cli.Usagef("delay move: --at TIME expected")
			}
			due, err := queues.ParseMoment(*at, c.Now())
			if err != nil {
				return cli.Usagef("delay move: --at: %w", err)
			}
			return eachTicket(ctx, c, "delay move", queues.TicketChange{Done: "moved", Due: &due})
		}
	},
}

// eachTicket applies a change once to each delayed message whose ticket is an argument of the command. It parses all
// tickets first, so that a typing mistake changes nothing. name is the command's name for errors.
func eachTicket(ctx context.Context, c *cli.Call, name string, change queues.TicketChange) error {
	var tickets []protocol.Ticket
	seen := map[protocol.Ticket]bool{}
	for _, arg := range c.Args {
		t, err := protocol.ParseTicket(arg)
		if err != nil {
			return cli.WithCode(cli.ExitUsage, fmt.Errorf("%s: %w", name, err))
		}
		if !seen[t] {
			seen[t] = true
			tickets = append(tickets, t)
		}
	}
	named := *c
	named.Args = []string{tickets[0].Topic} // for the advice on an unknown topic
	return verb.WithClient(ctx, &named, func(cl *client.Client) error {
		return queues.EachTicket(ctx, c, cl, tickets, change)
	})
}
