package queues

import (
	"context"
	"errors"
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
	"github.com/millrace-mq/millrace/protocol"
)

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
