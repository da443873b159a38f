package queues

import (
	"context"
	"errors"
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
