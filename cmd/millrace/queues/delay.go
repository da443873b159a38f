package queues

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/api/jobs"
	"github.com/millrace-mq/millrace/broker/api/manage"
	"github.com/millrace-mq/millrace/client"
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

// TicketAct acts on a scheduled message, and reports whether it was still pending.
type TicketAct func(ctx context.Context, cl *client.Client, t protocol.Ticket) (bool, error)

// EachTicket applies act to each ticket in order and prints the outcomes.
//
// Errors: the first error of act; ExitNotFound at the end if a ticket was not pending.
func EachTicket(ctx context.Context, c *cli.Call, cl *client.Client, tickets []protocol.Ticket, act TicketAct, done string) error {
	out := c.Rows("ticket", done)
	var missed []string
	rows := 0
	for _, t := range tickets {
		ok, err := act(ctx, cl, t)
		if err != nil {
			err = fmt.Errorf("%s: %w", t, err)
			if rows > 0 { // no header without rows
				err = errors.Join(err, out.Flush())
			}
			return err
		}
		rows++
		out.Add(t.String(), ok)
		if !ok {
			missed = append(missed, t.String())
		}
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
