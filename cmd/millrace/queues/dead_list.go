package queues

import (
	"bytes"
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
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// ListDead prints at most most dead letters of the topic c.Args[0]; 0 = all.
//
// Errors: those of the client.
func ListDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter, most int64) error {
	s, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	asText := c.Output.String() == string(cli.OutputText)
	columns := []string{"dead_letter", "origin", "subscription", "attempts", "died", "reason"}
	if !asText {
		columns = append(columns, "error", "redriven")
	}
	if !asText && c.Output != cli.OutputCSV { // CSV keeps the columns that released programs expect
		columns = append(columns, "group")
	}
	out := c.Rows(columns...)
	now, left := c.Now(), most
	flows, cancelled := jobtrack.NewCancellationChecker(raw.Of(cl), time.Now), 0
	err = s.Each(ctx, func(d *jobs.Letter) error {
		if left == 0 && most > 0 {
			c.Notice("there are more; -n 0 lists all")
			return errEnough
		}
		left--
		facts, why := d.Facts(), d.Summary()
		if d.FlowCancelled(ctx, s.View, flows) {
			cancelled++
			why = "(cancelled) " + why
		}
		if asText {
			out.Add(facts.DeadLetter, facts.Origin, d.FailedIn(), facts.Attempts, ago(now, d.DiedAt()), verb.FirstLine(why, maxReasonShown))
		} else {
			row := []any{facts.DeadLetter, facts.Origin, facts.Subscription, facts.Attempts, facts.Died, facts.Reason,
				facts.Error, facts.Redriven, facts.Group}
			out.Add(row[:len(columns)]...)
		}
		return out.Err()
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	err = errors.Join(err, verb.Omitted(s.View), out.Flush())
	if listedNone := left == most; listedNone && err == nil {
		noteQueuesWithLetters(ctx, c, s)
	}
	if cancelled > 0 {
		c.Notice("a redrive skips %s; to remove only those: millrace dlq drop %s", cli.Plural(cancelled, "cancelled job"), f.cancelledSelection(c.Args[0]))
	}
	return err
}

// lookAtDead selects the dead letters of a topic that match f, for a command that only reads them. Such a command may
// skip unavailable partitions and report them afterwards, so the selection carries the cluster's current availability.
func lookAtDead(ctx context.Context, cl *client.Client, topic string, f *DeadFilter) (jobs.LetterSelection, error) {
	view, err := manage.AvailabilityOf(ctx, cl, "")
	if err != nil {
		return jobs.LetterSelection{}, err
	}
	return f.apply(ctx, cl, view, topic)
}

// maxReasonShown is in characters. It leaves room for a message after the qualified name of an exception.
const maxReasonShown = 120

var errEnough = errors.New("enough")

// ago formats the time since an event.
func ago(now, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return cli.HumanSpan(max(0, now.Sub(t))) + " ago"
}

// maxGroups limits the groups of dead letters. The remainder is counted as one group.
const maxGroups = 10_000

// GroupDead prints the dead letters of the topic c.Args[0] grouped by reason, pattern, queue or holder; the most
// frequent first.
//
// Errors: those of the client.
func GroupDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter, by string) error {
	s, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	groups := jobs.LetterGroups{}
	err = s.Each(ctx, func(d *jobs.Letter) error {
		name := map[string]string{"reason": d.Why(), "queue": d.FailedIn(), "subscription": d.FailedIn(), "holder": d.Holder}[by]
		if by == "pattern" {
			name = d.Pattern()
		}
		// Limit the number of groups, to bound the memory and the table.
		if !groups.Fits(name, maxGroups) {
			name = "(others)"
		}
		groups.Add(name, d)
		return nil
	})
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		noteQueuesWithLetters(ctx, c, s)
	}
	asText := c.Output.String() == string(cli.OutputText)
	now := c.Now()
	columns := []string{"count", by, "first", "last", "example"}
	// CSV keeps the columns that released programs expect.
	if c.Output != cli.OutputCSV && by != "queue" && by != "subscription" {
		columns = append(columns, "queues")
		if !asText {
			columns = append(columns, "groups")
		}
	}
	out := c.Rows(columns...)
	for _, g := range groups.Sorted() {
		row := []any{g.Count, g.Name, recordjson.TimeText(g.First), recordjson.TimeText(g.Last), g.Example.String(), append([]string{}, g.Queues...)}
		row = append(row, append([]string{}, g.Groups...))
		if asText {
			failedIn := g.Queues
			for _, group := range g.Groups {
				failedIn = append(failedIn, "group "+group)
			}
			name := verb.FirstLine(display.ErrorLine(g.Name), maxReasonShown)
			row = []any{g.Count, name, ago(now, g.First), ago(now, g.Last), g.Example.String(), strings.Join(failedIn, ", ")}
		}
		out.Add(row[:len(columns)]...)
	}
	return errors.Join(verb.Omitted(s.View), out.Flush())
}

// ExportDead prints the complete dead letters of the topic c.Args[0], one JSON object per line.
//
// Errors: those of the client and of writing.
func ExportDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter) error {
	s, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	out := cli.NewLazyWriter(c.Stdout)
	n := 0
	err = s.Each(ctx, func(d *jobs.Letter) error {
		line, err := deadJSON(d)
		if err != nil {
			return err
		}
		n++
		_, err = out.Write(line)
		return err
	})
	err = errors.Join(err, verb.Omitted(s.View), out.Flush())
	if err == nil {
		c.Notice("%s", cli.Plural(n, "dead letter"))
	}
	if err == nil && n == 0 {
		noteQueuesWithLetters(ctx, c, s)
	}
	return err
}

// deadJSON encodes a dead letter as one line: its origin and reason, then the original key, value, headers and lane.
func deadJSON(d *jobs.Letter) ([]byte, error) {
	line, err := cli.MarshalLine(d.Facts())
	if err != nil {
		return nil, err
	}
	line = append(bytes.TrimSuffix(line, []byte("}\n")), ',')
	line = record.AppendContentJSON(line, &d.Record)
	if d.Lane != client.Normal {
		line = fmt.Appendf(line, `,"lane":%q`, d.Lane)
	}
	return append(line, "}\n"...), nil
}

// ShowDead prints a dead letter and the history of its original message. It accepts the address of either: an address
// in a dead-letter topic is read directly, and any other is searched for among the letters' origins.
//
// Errors: those of the client; ExitNotFound when there is no such dead letter.
func ShowDead(ctx context.Context, c *cli.Call, cl *client.Client, a protocol.Address) error {
	shown := false
	show := func(d *jobs.Letter) error {
		shown = true
		return printDead(ctx, c, cl, d)
	}
	s, err := lookAtDead(ctx, cl, a.Topic, new(DeadFilter))
	switch {
	case err != nil:
		// The lookup has failed, and its error is returned below.
	case slices.Contains(s.Topics, a.Topic) && s.View.Skip(a.Topic, a.Partition):
		// The letter's partition is unavailable, which Omitted reports below.
	case slices.Contains(s.Topics, a.Topic):
		var info protocol.TopicInfo
		info, err = cl.DescribeTopic(ctx, a.Topic)
		if err != nil || int(a.Partition) < len(info.Partitions) && a.Offset >= info.Partitions[a.Partition].End {
			break // a read at the end of the log would wait for the next letter
		}
		err = jobs.ReadAt(ctx, cl, a.Topic, a.Partition, []uint64{a.Offset}, func(_ int, r *client.Record) error {
			if r == nil {
				return nil
			}
			d := jobs.LetterOf(r)
			return show(&d)
		})
	default:
		s.Addresses = map[protocol.Address]bool{a: true}
		s.Only = jobs.LocateLetters(ctx, cl, s.View, s.Topics, a)
		err = s.Each(ctx, show)
	}
	if err == nil {
		err = verb.Omitted(s.View)
	}
	if err == nil && !shown {
		err = cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s is not among the dead letters", a))
	}
	return err
}

// printDead prints one dead letter. The text form has its details, headers, error and value, followed by the history of
// the original message.
func printDead(ctx context.Context, c *cli.Call, cl *client.Client, d *jobs.Letter) error {
	if c.Output == cli.OutputJSON {
		line, err := deadJSON(d)
		if err == nil {
			_, err = c.Stdout.Write(line)
		}
		return err
	}
	facts := d.Facts()
	return c.Object(facts, func(w io.Writer) {
		table := cli.NewTextTable()
		for _, row := range [][2]string{{"dead letter", facts.DeadLetter}, {"origin", facts.Origin}, {"queue", facts.Subscription},
			{"group", facts.Group},
			{"attempts", fmt.Sprint(facts.Attempts)}, {"first delivery", facts.FirstDelivery}, {"last delivery", facts.LastDelivery},
			{"last holder", facts.LastHolder}, {"reason", facts.Reason}, {"died", facts.Died}, {"redriven", fmt.Sprint(facts.Redriven)},
			{"lacks", facts.Incomplete}, {"key", string(d.Record.Key)}} {
			if row[1] != "" {
				table.Add([]string{row[0], row[1]})
			}
		}
		for name, value, rest, ok := d.Record.Headers.Next(); ok; name, value, rest, ok = rest.Next() {
			table.Add([]string{"header", string(name) + "=" + string(value)})
		}
		fmt.Fprintf(w, "%s", table)
		label := "error"
		// Replace tabs, by which a stack trace is indented.
		for line := range strings.Lines(facts.Error) {
			fmt.Fprintf(w, "%-13s  %s\n", label, cli.Printable(strings.ReplaceAll(strings.TrimRight(line, "\n"), "\t", "    ")))
			label = ""
		}
		fmt.Fprintf(w, "value          %s\n", verb.FirstLine(string(d.Record.Value), 2000))
		if d.Origin.Topic != "" {
			fmt.Fprintf(w, "\n%s", history(ctx, cl, d.Origin))
		}
	})
}

// history returns the timeline of the message at a, for dlq show. If that cannot be read, it returns a line that says
// why, so that the dead letter is still shown.
func history(ctx context.Context, cl *client.Client, a protocol.Address) string {
	if view, err := manage.AvailabilityOf(ctx, cl, a.Topic); err == nil && view.Skip(a.Topic, a.Partition) {
		return fmt.Sprintf("the history of %s is unavailable: %v\n", a, view.Reason(a.Topic))
	}
	life, err := jobs.Events(ctx, cl, a)
	if err != nil {
		return fmt.Sprintf("%s has no history: %v\n", a, err)
	}
	return record.Timeline(a.Topic, a.Partition, life)
}
