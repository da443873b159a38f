package groups

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Seek is the command groups seek.
var Seek = cli.Command{
	Name:    "groups seek",
	Args:    "GROUP TOPIC[/PARTITION] --to POSITION",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Set a group's offsets, even while it runs",
	Help: "# Positions\n" +
		"POSITION is start or earliest, end or latest, 45678 (an offset), -100 (the last 100), -15m (that long ago) or a " +
		"time such as 2026-11-30T10:00Z, resolved in each partition (millrace help positions).\n" +
		"All positions are resolved before anything changes; an offset out of range is refused with the valid range. A " +
		"group that never committed starts at the position when it first joins.\n" +
		"# Running groups\n" +
		"In a running group, the owners lose the partitions and get them back at the new offsets, and batches in " +
		"progress can no longer be committed.\n" +
		"# Queues\n" +
		"A queue cannot seek, and the command warns if the topic has a queue named GROUP. To replay messages for " +
		"workers, use queues rewind.\n" +
		"# Confirmation\n" +
		"It shows the old and new offsets and asks for the group's name on standard input, unless --yes is given. " +
		"--dry-run only shows them.\n" +
		"# JSON output\n" +
		`With -o json, one line per partition: {"topic","partition","before","after","change"}; before and change are ` +
		"null if there was no commit.",
	Prepare: `seq 1 9 | millrace produce orders -q; millrace consume orders -g billing -n 3 > seen`,
	Examples: "millrace groups seek billing orders --to -15m --dry-run # show the old and new offsets\n" +
		"millrace groups seek billing orders/0 --to 2 --yes # set one partition's offset",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		to := fs.String("to", "", "the new `POSITION`")
		agree := verb.ConsentFlags(fs, "moved")
		return func(ctx context.Context, c *cli.Call) error {
			if *to == "" {
				return cli.Usagef("groups seek: --to POSITION is required")
			}
			pos, err := protocol.ParsePosition(*to, c.Now())
			if err != nil {
				return cli.Usagef("groups seek: --to: %w", err)
			}
			topic, partition, err := parsePlace(c.Args[1])
			if err == nil {
				err = errors.Join(protocol.ValidGroup(c.Args[0]), protocol.ValidTopic(topic))
			}
			if err != nil {
				return cli.WithCode(cli.ExitUsage, err)
			}
			verb.NoteTime(c, pos)
			own := *c
			own.Args = []string{topic}
			return verb.WithClient(ctx, &own, func(cl *client.Client) error { return seek(ctx, c, cl, c.Args[0], topic, partition, pos, agree) })
		}
	},
}

// parsePlace reads TOPIC or TOPIC/PARTITION.
func parsePlace(text string) (topic string, partition *uint32, err error) {
	topic, number, one := strings.Cut(text, "/")
	if !one {
		return topic, nil, nil
	}
	n, err := strconv.ParseUint(number, 10, 32)
	if err != nil || n >= protocol.MaxPartitions {
		return "", nil, fmt.Errorf("%q: %q is not a partition: write TOPIC or TOPIC/PARTITION, 0 to %d", text, number, protocol.MaxPartitions-1)
	}
	p := uint32(n)
	return topic, &p, nil
}

// seek moves a group's offsets to pos in one partition of a topic, or in all if partition is nil. It first has the
// broker compute the new offsets as a dry run, and shows them in the confirmation prompt. Only if the user agrees does
// it make the change; either way it prints the old and new offsets.
func seek(ctx context.Context, c *cli.Call, cl *client.Client, group, topic string, partition *uint32, pos protocol.Position, agree *verb.Consent) error {
	ctx, err := verb.BindToPrompt(ctx, cl, agree.Dry, protocol.OpSeek, topic, group)
	if err != nil {
		return advise(ctx, c, cl, topic, err)
	}
	partitions, err := manage.SelectPartitions(ctx, cl, topic, partition)
	if err != nil {
		return err
	}
	var items []protocol.OffsetsItem
	for _, n := range partitions {
		items = append(items, protocol.OffsetsItem{Partition: n, Position: pos})
	}
	plan, err := manage.PreviewSeek(ctx, cl, group, topic, items)
	if err != nil {
		return advise(ctx, c, cl, topic, err)
	}
	info, err := cl.DescribeGroup(ctx, group)
	if err != nil {
		return err
	}
	warnOfQueue(ctx, c, cl, topic, group)
	const unlimited = "Messages that the group reads until you answer are read again too. To prevent that, stop its members first."
	ok, err := agree.AskCounted(c, group, preview(&info, topic, plan), unlimited, func() (verb.Preview, error) {
		if err := plan.Refresh(ctx, cl); err != nil {
			return verb.Preview{}, advise(ctx, c, cl, topic, err)
		}
		return preview(&info, topic, plan), nil
	})
	if err != nil {
		return err
	}
	if ok {
		if err := plan.Apply(ctx, cl); err != nil {
			return advise(ctx, c, cl, topic, err)
		}
	}
	if err := moveRows(c, topic, plan.Moves); err != nil {
		return err
	}
	c.Notice("%s", agree.Verb("moved", "would be moved"))
	return nil
}

// warnOfQueue warns if the topic has a queue with the group's name, because the user probably means that queue.
func warnOfQueue(ctx context.Context, c *cli.Call, cl *client.Client, topic, name string) {
	if _, err := cl.DescribeSubscription(ctx, topic, name); err != nil {
		return // there is none, or the user may not see it
	}
	fmt.Fprintf(c.Stderr, "millrace: warning: this moves only the group %[1]s, not the queue %[1]s. "+
		"To replay messages for its workers: millrace queues rewind %[2]s %[3]s --to POSITION\n",
		cli.Printable(name), topic, display.ShellWord(cli.Printable(name)))
}

// preview returns the confirmation prompt of groups seek: a table of the old and new offsets, and a warning if the
// group has running members.
func preview(info *protocol.GroupInfo, topic string, plan *manage.Seek) verb.Preview {
	var w strings.Builder
	_ = moveRows(&cli.Call{World: cli.World{Stdout: &w}}, topic, plan.Moves) // a builder does not fail
	fmt.Fprintf(&w, "This moves group %s", cli.Printable(info.Summary.Name))
	if n := len(info.Members); n > 0 {
		fmt.Fprintf(&w, ", which is running with %s: they lose the affected partitions and resume at the new position", cli.Plural(n, "member"))
	}
	repeated, skipped := plan.Distance()
	fmt.Fprintf(&w, ".\nIt will read at most %s again, and skip at most %d.",
		cli.Plural(int(repeated), "message"), skipped)
	return verb.Preview{Text: w.String(), Messages: repeated}
}

// moveRows prints each partition's offset before and after a seek, and the difference. A partition without an earlier
// commit has neither a before nor a difference.
func moveRows(c *cli.Call, topic string, moves []protocol.SeekItem) error {
	out := c.Rows("topic", "partition", "before", "after", "change")
	for _, m := range moves {
		var before *uint64
		var change *int64
		if m.Before != protocol.NoStop {
			d := int64(m.After - m.Before)
			before, change = &m.Before, &d
		}
		if c.Output == cli.OutputJSON {
			out.Add(topic, m.Partition, before, m.After, change)
			continue
		}
		out.Add(topic, m.Partition, cell(c, before, nil), m.After, cell(c, change, func(d int64) string { return fmt.Sprintf("%+d", d) }))
	}
	return out.Flush()
}

// Rm is the command groups rm.
var Rm = cli.Command{
	Name:    "groups rm",
	Args:    "GROUP",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Delete a group that has no members",
	Help: "Removes the group's committed offsets in all topics, so it starts fresh if it is used again. A group with members is " +
		"refused: stop them first, or wait until their sessions expire. Asks for the group's name on standard input, unless " +
		"--yes is given. --dry-run shows what would be removed.",
	Prepare:  `seq 1 9 | millrace produce orders -q; millrace consume orders -g billing -n 3 > seen; until millrace groups rm billing --dry-run; do sleep 0.1; done`,
	Examples: "millrace groups rm billing --yes # without confirmation",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		agree := verb.ConsentFlags(fs, "removed")
		return func(ctx context.Context, c *cli.Call) error {
			if err := protocol.ValidGroup(c.Args[0]); err != nil {
				return cli.WithCode(cli.ExitUsage, err)
			}
			own := *c
			own.Args = nil // it is not a topic
			return verb.WithClient(ctx, &own, func(cl *client.Client) error { return remove(ctx, c, cl, agree) })
		}
	},
}

// removal is the result or preview of groups rm.
type removal struct {
	Group      string `json:"group"`
	Partitions int    `json:"partitions"`
	DryRun     bool   `json:"dry_run"`
}

// remove deletes the committed offsets of a group after confirmation. It refuses a group that has members.
func remove(ctx context.Context, c *cli.Call, cl *client.Client, agree *verb.Consent) error {
	name := c.Args[0]
	ctx, err := verb.BindToPrompt(ctx, cl, agree.Dry, protocol.OpGroupDelete, name, "")
	if err != nil {
		return err
	}
	info, err := Look(ctx, cl, name)
	if err != nil {
		return err
	}
	if n := len(info.Members); n > 0 {
		return fmt.Errorf("group %s has %s; stop them first, or wait for their sessions to expire: millrace groups show %s", name, cli.Plural(n, "member"), name)
	}
	gone := removal{Group: name, DryRun: agree.Dry}
	for _, p := range info.Partitions {
		if p.Committed != protocol.NoStop || p.Epoch != 0 { // the group has a commit there, or has had an owner
			gone.Partitions++
		}
	}
	ok, err := agree.Ask(c, name, fmt.Sprintf("This deletes the committed offsets of group %s in %s.", cli.Printable(name), cli.Plural(gone.Partitions, "partition")))
	if err != nil {
		return err
	}
	if ok {
		if gone.Partitions, err = manage.DeleteGroup(ctx, cl, name); err != nil {
			return err
		}
	}
	return c.Object(gone, func(w io.Writer) {
		fmt.Fprintf(w, "%s %s: its positions in %s\n", agree.Verb("forgot", "would forget"), cli.Printable(name), cli.Plural(gone.Partitions, "partition"))
	})
}
