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

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/excerpt"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/jobstatus"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/status"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/api/jobs"
	"github.com/millrace-mq/millrace/internal/api/partial"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
)

// maxStatuses is how many messages of a search are shown with their current status, which takes a request for each queue.
const maxStatuses = 10

// Trace prints the history of the messages of the topic c.Args[0] that match ask, in one partition or all.
//
// Errors: those of the client; ExitNotFound where there is no such message.
func Trace(ctx context.Context, c *cli.Call, cl *client.Client, chosen *uint32, ask protocol.Trace) error {
	topic := c.Args[0]
	partitions, err := partitionsOf(ctx, cl, topic, chosen)
	if err != nil {
		return err
	}
	var rows *cli.RowPrinter
	if c.Output == cli.OutputJSON || c.Output == cli.OutputCSV {
		rows = c.Rows("message", "kind", "at", "index", "attempt", "lease", "until", "subscription", "actor", "reason", "dead_letter", "copy", "parent", "continued_by")
	}
	messages := 0
	view, err := partial.Look(ctx, cl, topic)
	if err != nil {
		return err
	}
	for _, n := range view.Available(topic, partitions) {
		ask.Partition = n
		var life []protocol.TraceEvent
		tell := func() error {
			if len(life) == 0 {
				return nil
			}
			messages++
			defer func() { life = life[:0] }()
			var fates map[string]deadletter.Fate
			if ask.Kind == protocol.TraceOffset || ask.Kind == protocol.TraceTicket {
				fates = deadletter.Fates(ctx, cl, topic, n, life, func(string) bool { return true })
			}
			if rows != nil {
				addEvents(ctx, rows, cl, topic, n, life, fates)
				return rows.Err()
			}
			var statuses []jobs.QueueStatus
			if messages <= maxStatuses {
				statuses = jobs.Statuses(ctx, cl, topic, jobs.OfEvent(n, &life[0]))
			}
			return printLife(ctx, c, cl, topic, n, life, fates, statuses, messages > 1)
		}
		for e, err := range cl.Trace(ctx, topic, ask) {
			if err == nil && len(life) > 0 && !sameMessage(&life[0], &e) {
				err = tell()
			}
			if err != nil {
				return absent(topic, &ask, err)
			}
			life = append(life, e)
		}
		if err := tell(); err != nil {
			return err
		}
	}
	if rows != nil {
		if err := rows.Flush(); err != nil {
			return err
		}
	}
	if messages == 0 && len(view.Skipped) == 0 {
		return cli.WithCode(cli.ExitNotFound, notFound(ctx, cl, topic, partitions))
	}
	return status.Omitted(view)
}

// notFound is the error of a search without a match. It says if an open transaction has ended the search early.
func notFound(ctx context.Context, cl *client.Client, topic string, partitions []uint32) error {
	for _, n := range partitions {
		open, err := txncall.OpenIn(ctx, cl, txncall.Partition{Topic: topic, Number: n})
		if err != nil { // the broker may be too old to have transactions
			break
		}
		if len(open) > 0 && open[0].First != txncall.NoMessage {
			return fmt.Errorf("no such message in %s so far: the search ended at %s, whose transaction is still open",
				topic, protocol.Address{Topic: topic, Partition: n, Offset: open[0].First})
		}
	}
	return fmt.Errorf("no such message in %s", topic)
}

// absent rewords a trace error that means that the message or ticket does not exist, or is not committed.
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

// sameMessage reports whether two events are about one message. Those that have not fired have no offset yet, but a
// ticket.
func sameMessage(a, b *protocol.TraceEvent) bool {
	return a.Offset == b.Offset && (a.Offset != protocol.NoStop || a.Lease == b.Lease)
}

// messageName is the address of a message, or its ticket as long as it has none.
func messageName(topic string, partition uint32, e *protocol.TraceEvent) string {
	if e.Offset == protocol.NoStop {
		return protocol.Ticket{Topic: topic, Partition: partition, Index: e.Lease}.String()
	}
	return protocol.Address{Topic: topic, Partition: partition, Offset: e.Offset}.String()
}

func addEvents(ctx context.Context, rows *cli.RowPrinter, cl *client.Client, topic string, partition uint32, life []protocol.TraceEvent, fates map[string]deadletter.Fate) {
	due := uint64(0)
	for i := range life {
		e := &life[i]
		reason, letter, copied := e.Reason, "", ""
		switch e.Kind {
		case protocol.TraceDead:
			if fate, found := fates[e.Subscription]; found {
				letter, copied = fate.Letter.String(), fate.Copy
			}
		case protocol.TraceScheduled, protocol.TraceMoved:
			due = e.Until
		case protocol.TraceFired:
			if due != 0 && e.At >= due { // matches the timeline
				reason = strings.TrimSuffix(cli.HumanSpan(time.Duration(e.At-due))+" after it was due, "+reason, ", ")
			}
		}
		rows.Add(messageName(topic, partition, e), e.Kind.String(), TimeText(e.At), e.Index, e.Attempt, e.Lease, TimeText(e.Until), e.Subscription, e.Actor, reason, letter, copied,
			flow.ParentIn(e), continuedBy(ctx, cl, topic, partition, e))
	}
}

// continuedBy names the job that follows the ack in an event. It is empty if there is none yet, or the broker cannot tell.
func continuedBy(ctx context.Context, cl *client.Client, topic string, partition uint32, e *protocol.TraceEvent) string {
	if !flow.Continues(e) {
		return ""
	}
	s, err := jobs.Status(ctx, ctx, cl, topic, e.Subscription, jobs.OfEvent(partition, e), 0)
	if err != nil { // the history is of use without it
		return ""
	}
	return jobstatus.NextJob(s)
}

// printLife prints a heading and the timeline of one message.
func printLife(ctx context.Context, c *cli.Call, cl *client.Client, topic string, partition uint32, life []protocol.TraceEvent, fates map[string]deadletter.Fate, statuses []jobs.QueueStatus, another bool) error {
	head := messageName(topic, partition, &life[0])
	if life[0].Offset != protocol.NoStop {
		err := deadletter.ReadAt(ctx, cl, topic, partition, []uint64{life[0].Offset}, func(_ int, r *client.Record) error {
			switch {
			case r == nil:
				head += "  gone"
				return nil
			case r.Key != nil:
				head += "  key=" + excerpt.FirstLine(string(r.Key), 60)
			}
			head += "  " + cli.HumanSize(int64(len(r.Value)))
			return nil
		})
		if err != nil {
			return err
		}
	}
	for i := range life {
		if life[i].At != 0 {
			head += "  " + TimeText(life[i].At)
			break
		}
	}
	for _, a := range attemptsOf(life) {
		head += "  " + a
	}
	var b strings.Builder
	if another {
		b.WriteString("\n")
	}
	b.WriteString(head + "\n")
	for _, s := range statuses {
		b.WriteString("now " + jobstatus.Text(s.Queue, s.JobStatus))
	}
	b.WriteString(record.Timeline(topic, partition, life))
	for _, name := range slices.Sorted(maps.Keys(fates)) {
		fate := fates[name]
		fmt.Fprintf(&b, "dead letter %s of %s: %s\n", fate.Letter, cli.Printable(name), strings.TrimSuffix(fate.State+" to "+fate.Copy, " to "))
	}
	_, err := io.WriteString(c.Stdout, b.String())
	return err
}

// attemptsOf says how often a message was delivered, by subscription.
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
