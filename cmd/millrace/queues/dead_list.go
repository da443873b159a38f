package queues

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/excerpt"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/status"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/api/partial"
	"github.com/millrace-mq/millrace/internal/message/cancelledflow"
	"github.com/millrace-mq/millrace/protocol"
)

// ListDead prints at most most dead letters of the topic c.Args[0]; 0 = all.
//
// Errors: those of the client.
func ListDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter, most int64) error {
	topics, view, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	people := c.Output.String() == string(cli.OutputText)
	out := c.Rows("dead_letter", "origin", "subscription", "attempts", "died", "reason", "error", "redriven")
	if people {
		out = c.Rows("dead_letter", "origin", "subscription", "attempts", "died", "reason")
	}
	now, left := c.Now(), most
	flows, cancelled := cancelledflow.New(cl), 0
	err = deadletter.EachIn(ctx, cl, view, topics, f.chooses(), func(d *deadletter.Letter) error {
		if left == 0 && most > 0 {
			c.Notice("there are more; -n 0 lists all")
			return errEnough
		}
		left--
		facts, why := d.Facts(), d.Why()
		if d.FlowCancelled(ctx, flows) {
			cancelled++
			why = "(flow cancelled) " + why
		}
		if people {
			out.Add(facts.DeadLetter, facts.Origin, facts.Subscription, facts.Attempts, ago(now, d.DiedAt()), excerpt.FirstLine(why, 70))
		} else {
			out.Add(facts.DeadLetter, facts.Origin, facts.Subscription, facts.Attempts, facts.Died, facts.Reason, facts.Error, facts.Redriven)
		}
		return out.Err()
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	err = errors.Join(err, status.Omitted(view), out.Flush())
	if cancelled > 0 {
		c.Notice("a redrive skips %s of cancelled flows, which dlq drop removes", cli.Plural(cancelled, "step"))
	}
	return err
}

// lookAtDead is deadTopics for a command that changes nothing, and so may leave out partitions.
func lookAtDead(ctx context.Context, cl *client.Client, topic string, f *DeadFilter) (topics []string, view *partial.View, err error) {
	topics, err = deadTopics(ctx, cl, topic, f)
	if err == nil {
		view, err = partial.Look(ctx, cl, "")
	}
	return topics, view, err
}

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

// deadGroup is dead letters that have something in common.
type deadGroup struct {
	name        string
	count       uint64
	first, last time.Time
	example     string
}

// GroupDead prints the dead letters of the topic c.Args[0] grouped by reason, pattern, queue or holder; the most
// frequent first.
//
// Errors: those of the client.
func GroupDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter, by string) error {
	topics, view, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	groups := map[string]*deadGroup{}
	err = deadletter.EachIn(ctx, cl, view, topics, f.chooses(), func(d *deadletter.Letter) error {
		name := map[string]string{"reason": d.Why(), "queue": d.Subscription, "subscription": d.Subscription, "holder": d.Holder}[by]
		if by == "pattern" {
			name = d.Pattern()
		}
		g := groups[name]
		if g == nil {
			if len(groups) == maxGroups {
				name = "(others)"
			}
			if g = groups[name]; g == nil {
				g = &deadGroup{name: name, first: d.DiedAt(), example: d.Address.String()}
				groups[name] = g
			}
		}
		g.count++
		if died := d.DiedAt(); died.Before(g.first) { // partitions are read in sequence
			g.first = died
		}
		if died := d.DiedAt(); died.After(g.last) {
			g.last = died
		}
		return nil
	})
	if err != nil {
		return err
	}
	list := make([]*deadGroup, 0, len(groups))
	for _, g := range groups {
		list = append(list, g)
	}
	slices.SortFunc(list, func(a, b *deadGroup) int { return cmp.Or(cmp.Compare(b.count, a.count), cmp.Compare(a.name, b.name)) })
	people := c.Output.String() == string(cli.OutputText)
	now := c.Now()
	out := c.Rows("count", by, "first", "last", "example")
	for _, g := range list {
		if people {
			out.Add(g.count, excerpt.FirstLine(g.name, 70), ago(now, g.first), ago(now, g.last), g.example)
		} else {
			out.Add(g.count, g.name, rfc3339(g.first), rfc3339(g.last), g.example)
		}
	}
	return errors.Join(status.Omitted(view), out.Flush())
}

func rfc3339(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// ExportDead prints the complete dead letters of the topic c.Args[0], one JSON object per line.
//
// Errors: those of the client and of writing.
func ExportDead(ctx context.Context, c *cli.Call, cl *client.Client, f *DeadFilter) error {
	topics, view, err := lookAtDead(ctx, cl, c.Args[0], f)
	if err != nil {
		return err
	}
	out := cli.NewLazyWriter(c.Stdout)
	n := 0
	err = deadletter.EachIn(ctx, cl, view, topics, f.chooses(), func(d *deadletter.Letter) error {
		line, err := deadJSON(d)
		if err != nil {
			return err
		}
		n++
		_, err = out.Write(line)
		return err
	})
	err = errors.Join(err, status.Omitted(view), out.Flush())
	if err == nil {
		c.Notice("%s", cli.Plural(n, "dead letter"))
	}
	return err
}

// deadJSON encodes a dead letter as one line: its origin and reason, then the original key, value, headers and lane.
func deadJSON(d *deadletter.Letter) ([]byte, error) {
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

// ShowDead prints a dead letter and the history of its original message. It accepts the address of either.
//
// Errors: those of the client; ExitNotFound when there is no such dead letter.
func ShowDead(ctx context.Context, c *cli.Call, cl *client.Client, a protocol.Address) error {
	shown := false
	show := func(d *deadletter.Letter) error {
		shown = true
		return printDead(ctx, c, cl, d)
	}
	f := &DeadFilter{}
	topics, view, err := lookAtDead(ctx, cl, a.Topic, f)
	switch {
	case err != nil:
	case slices.Contains(topics, a.Topic) && view.Skip(a.Topic, a.Partition):
	case slices.Contains(topics, a.Topic):
		var info protocol.TopicInfo
		info, err = cl.DescribeTopic(ctx, a.Topic)
		if err != nil || int(a.Partition) < len(info.Partitions) && a.Offset >= info.Partitions[a.Partition].End {
			break // a read at the end of the log would wait for the next letter
		}
		err = deadletter.ReadAt(ctx, cl, a.Topic, a.Partition, []uint64{a.Offset}, func(_ int, r *client.Record) error {
			if r == nil {
				return nil
			}
			d := deadletter.Of(r)
			return show(&d)
		})
	default:
		filter := f.chooses()
		filter.Only = deadletter.Locate(ctx, cl, view, topics, a)
		err = deadletter.EachIn(ctx, cl, view, topics, filter, func(d *deadletter.Letter) error {
			if d.Origin == a {
				return show(d)
			}
			return nil
		})
	}
	if err == nil {
		err = status.Omitted(view)
	}
	if err == nil && !shown {
		err = cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s is not among the dead letters", a))
	}
	return err
}

func printDead(ctx context.Context, c *cli.Call, cl *client.Client, d *deadletter.Letter) error {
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
		for line := range strings.Lines(facts.Error) { // a stack is indented by tabs
			fmt.Fprintf(w, "%-13s  %s\n", label, cli.Printable(strings.ReplaceAll(strings.TrimRight(line, "\n"), "\t", "    ")))
			label = ""
		}
		fmt.Fprintf(w, "value          %s\n", excerpt.FirstLine(string(d.Record.Value), 2000))
		if d.Origin.Topic != "" {
			fmt.Fprintf(w, "\n%s", history(ctx, cl, d.Origin))
		}
	})
}

// history is the timeline of a message, or why there is none.
func history(ctx context.Context, cl *client.Client, a protocol.Address) string {
	if view, err := partial.Look(ctx, cl, a.Topic); err == nil && view.Skip(a.Topic, a.Partition) {
		return fmt.Sprintf("the history of %s is unavailable: %v\n", a, view.Reason(a.Topic))
	}
	var life []protocol.TraceEvent
	for e, err := range cl.Trace(ctx, a.Topic, protocol.Trace{Partition: a.Partition, Offset: a.Offset}) {
		if err != nil {
			return fmt.Sprintf("%s has no history: %v\n", a, err)
		}
		life = append(life, e)
	}
	return record.Timeline(a.Topic, a.Partition, life)
}
