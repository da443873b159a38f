package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
)

// DelayLs is the command delay ls.
var DelayLs = cli.Command{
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
				if limit, err = ParseMoment(*before, c.Now()); err != nil {
					return cli.Usagef("delay ls: --before: %w", err)
				}
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return ListDelayed(ctx, c, cl, partition.Chosen(), limit, most) })
		}
	},
}

// DelayStats is the command delay stats.
var DelayStats = cli.Command{
	Name:    "delay stats",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Count delayed messages by due time",
	Help:     `With -o json: {"topic","waiting","bytes","next","due":[{"within","waiting"}]}; the last bucket has no within and counts all later messages.`,
	Prepare:  threeDelayed,
	Examples: "millrace delay stats emails # a histogram of due times",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return CountDelayed(ctx, c, cl) })
		}
	},
}

// threeDelayed sets up the examples of delay.
const threeDelayed = "millrace produce emails one two three --delay 1h -q"

const ticketHelp = "A TICKET, such as emails/0#17, is printed by produce --delay and delay ls. The exit code is 3 if the message " +
	"was not waiting, because it was already delivered or cancelled, or never existed. "

// DelayCancel is the command delay cancel.
var DelayCancel = cli.Command{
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
			return eachTicket(ctx, c, "delay cancel", TicketChange{Done: "cancelled", FreeIDs: *free})
		}
	},
}

// DelayNow is the command delay now.
var DelayNow = cli.Command{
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
			return eachTicket(ctx, c, "delay now", TicketChange{Done: "fired", Due: &past})
		}
	},
}

// DelayMove is the command delay move.
var DelayMove = cli.Command{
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
			due, err := ParseMoment(*at, c.Now())
			if err != nil {
				return cli.Usagef("delay move: --at: %w", err)
			}
			return eachTicket(ctx, c, "delay move", TicketChange{Done: "moved", Due: &due})
		}
	},
}

// eachTicket applies a change once to each delayed message whose ticket is an argument of the command. It parses all
// tickets first, so that a typing mistake changes nothing. name is the command's name for errors.
func eachTicket(ctx context.Context, c *cli.Call, name string, change TicketChange) error {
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
		return EachTicket(ctx, c, cl, tickets, change)
	})
}

// ListDelayed prints up to most (0 = all) delayed messages of the topic c.Args[0]. A nonzero time selects those due
// before it.
//
// Errors: those of the client.
func ListDelayed(ctx context.Context, c *cli.Call, cl *client.Client, chosen *uint32, before time.Time, most int64) error {
	partitions, err := manage.SelectPartitions(ctx, cl, c.Args[0], chosen)
	if err != nil {
		return err
	}
	now := c.Now()
	columns := []string{"ticket", "due", "records", "bytes", "lane", "key"}
	if c.Output.String() == string(cli.OutputText) {
		columns[1] = "due_in"
	}
	out := c.Rows(columns...)
	left := most
	view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	for it, err := range jobs.ByTicket(ctx, cl, view, c.Args[0], partitions, protocol.Ticket{}, before) {
		if err != nil {
			return err
		}
		if left == 0 && most > 0 {
			c.Notice("there are more; -n 0 lists all")
			break
		}
		left--
		key := any(nil)
		if it.HasKey {
			key = it.Key
		}
		out.Add(protocol.Ticket{Topic: c.Args[0], Partition: it.Partition, Index: it.Index}.String(), Until{it.Due, now}, it.Records, cli.ByteSize(it.Size), it.Lane.String(), key)
	}
	return errors.Join(verb.Omitted(view), out.Flush())
}

// delayFacts summarizes the delayed messages of a topic.
type delayFacts struct {
	Topic   string     `json:"topic"`
	Waiting uint64     `json:"waiting"` // tickets
	Bytes   uint64     `json:"bytes"`
	Next    string     `json:"next"` // RFC 3339; empty = nothing waits
	Due     []delayBar `json:"due"`

	Unavailable []uint32 `json:"unavailable_partitions,omitempty"`
}

// delayBar is one bar of the histogram of due times.
type delayBar struct {
	Within  string `json:"within,omitempty"` // a duration from now
	Waiting uint64 `json:"waiting"`
}

// CountDelayed prints a histogram of the due times of the delayed messages of the topic c.Args[0].
//
// Errors: those of the client.
func CountDelayed(ctx context.Context, c *cli.Call, cl *client.Client) error {
	view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	stats, err := view.ScheduleStats(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	facts := delayFacts{Topic: c.Args[0], Waiting: stats.Waiting, Bytes: stats.Bytes, Next: recordjson.TimeText(stats.Next), Due: []delayBar{}}
	longestBar := uint64(1)
	for i, n := range stats.Bars {
		bar := delayBar{Waiting: n}
		if i < len(protocol.ScheduleSpans) {
			bar.Within = cli.HumanSpan(protocol.ScheduleSpans[i])
		}
		facts.Due, longestBar = append(facts.Due, bar), max(longestBar, n)
	}
	facts.Unavailable = view.Unavailable(facts.Topic)
	err = c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s: %s waiting, %s", facts.Topic, cli.Plural(int(facts.Waiting), "message"), cli.HumanSize(int64(facts.Bytes)))
		if !stats.Next.IsZero() {
			fmt.Fprintf(w, ", the next one due in %s", Until{uint64(stats.Next.UnixNano()), c.Now()}.Text())
		}
		if len(facts.Unavailable) > 0 {
			fmt.Fprintf(w, ", without %s", manage.PartitionsInWords(facts.Unavailable))
		}
		fmt.Fprintln(w)
		table := cli.NewTextTable()
		for i, bar := range facts.Due {
			name := "within " + bar.Within
			switch {
			case bar.Within == "":
				name = "later"
			case i == 0:
				name = "past due"
			}
			table.Add([]string{"  " + name, fmt.Sprint(bar.Waiting), strings.Repeat("▇", int((bar.Waiting*40+longestBar-1)/longestBar))})
		}
		if facts.Waiting > 0 {
			fmt.Fprint(w, table)
		}
	})
	return errors.Join(verb.Omitted(view), err)
}

// TicketChange is what a command does to delayed messages.
type TicketChange struct {
	Done    string     // the word that reports success, such as "cancelled"
	Due     *time.Time // the new time; nil cancels
	FreeIDs bool
}

// apply changes tickets of one partition, and notes for each whether it was still waiting.
func (ch TicketChange) apply(
	ctx context.Context, cl *client.Client, tickets []protocol.Ticket, waited map[protocol.Ticket]bool,
) error {
	op := protocol.OpScheduleCancelMany
	ask := protocol.ScheduleTickets{Partition: tickets[0].Partition, FreeIDs: ch.FreeIDs}
	if ch.Due != nil {
		op = protocol.OpScheduleMoveMany
		ask.Due = max(1, protocol.Since(*ch.Due).Value)
	}
	for _, t := range tickets {
		ask.Indexes = append(ask.Indexes, t.Index)
	}
	done, unanswered, err := raw.Of(cl).RescheduleMany(ctx, op, tickets[0].Topic, &ask)
	if err != nil {
		return fmt.Errorf("%s: %w", ticketsInWords(tickets), err)
	}
	var unknown []protocol.Ticket
	for _, t := range tickets {
		isDone := slices.Contains(done, t.Index)
		if isDone || unanswered == nil {
			waited[t] = isDone
		} else {
			unknown = append(unknown, t)
		}
	}
	if len(unknown) > 0 {
		return fmt.Errorf("%s: %w; on retry, no longer waiting", ticketsInWords(unknown), unanswered)
	}
	return nil
}

// maxNamedTickets is how many tickets the error of a request names.
const maxNamedTickets = 10

// ticketsInWords names the first tickets of one partition, and counts the others.
func ticketsInWords(tickets []protocol.Ticket) string {
	var names []string
	for _, t := range tickets[:min(len(tickets), maxNamedTickets)] {
		names = append(names, t.String())
	}
	words := strings.Join(names, ", ")
	if more := len(tickets) - len(names); more > 0 {
		return fmt.Sprintf("%s and %d more of that partition, up to %s", words, more, tickets[len(tickets)-1])
	}
	return words
}

// ticketRequests groups tickets into requests: by partition, and within one in the given order.
func ticketRequests(tickets []protocol.Ticket) (requests [][]protocol.Ticket) {
	newest := map[protocol.Ticket]int{} // by partition, the index in requests
	for _, t := range tickets {
		partition := protocol.Ticket{Topic: t.Topic, Partition: t.Partition}
		i, found := newest[partition]
		if !found || len(requests[i]) == protocol.MaxTickets {
			i = len(requests)
			newest[partition] = i
			requests = append(requests, nil)
		}
		requests[i] = append(requests[i], t)
	}
	return requests
}

// EachTicket applies a change to the tickets, which must be distinct, and prints the outcomes in their order.
//
// Errors: the first error of a request; ExitNotFound at the end if a ticket was not pending.
func EachTicket(ctx context.Context, c *cli.Call, cl *client.Client, tickets []protocol.Ticket, ch TicketChange) error {
	waited := map[protocol.Ticket]bool{}
	var failed error
	for _, request := range ticketRequests(tickets) {
		if failed = ch.apply(ctx, cl, request, waited); failed != nil {
			break
		}
	}
	if len(waited) == 0 { // no header without rows
		return failed
	}
	out := c.Rows("ticket", ch.Done)
	var missed []string
	for _, t := range tickets {
		ok, answered := waited[t]
		if !answered {
			continue
		}
		out.Add(t.String(), ok)
		if !ok {
			missed = append(missed, t.String())
		}
	}
	if failed != nil {
		return errors.Join(failed, out.Flush())
	}
	err := out.Flush()
	switch {
	case len(missed) == 1:
		err = errors.Join(cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s is not waiting: it was delivered or cancelled, or never existed", missed[0])), err)
	case len(missed) > 1:
		err = errors.Join(cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s are not waiting: each was delivered or cancelled, or never existed", strings.Join(missed, ", "))), err)
	}
	return err
}
