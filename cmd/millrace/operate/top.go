package operate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Top is the command top.
var Top = cli.Command{
	Name:    "top",
	Summary: "Watch a broker's rates, flushes, and the groups and queues with the largest backlog",
	Help: "# The screen\n" +
		"On a terminal it uses the full screen until q or Ctrl-C. With -b, or if standard output is not a terminal, it " +
		"prints one sample after another, up to -n.\n" +
		"In a cluster, the first three lines describe only the node that the first line names. " +
		"Groups are sorted by lag and queues by backlog. The first problems that health lists are shown at the top. +? " +
		"marks a lag or count that leaves out partitions which cannot be read.\n" +
		"# Limits\n" +
		"At most 200 groups, and the queues of 200 topics, are queried. A line says when there are more, or when a " +
		"missing leader hides groups or queues. With -n, it exits 4 if the last sample lacks queues for that reason.\n" +
		"# JSON output\n" +
		"With -o json, one line per sample: " +
		`{"rates":{…},"groups":[{"group","members","lag","lag_seconds","unreadable"}],"queues":[{"topic","subscription","consumers","ready","leased","retrying","dead"}],"cut","groups_incomplete","topics_skipped","no_quorum","problems"}; ` +
		"rates are those of stat.",
	Prepare: "seq 1 9 | millrace produce orders -q; millrace queues create orders mailer",
	Examples: `millrace top -b -n 1 -i 200ms # once, for a file
millrace top -b -n 2 -i 100ms -o json # for programs`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var every time.Duration
		var samples int64
		cli.DurationVar(fs, &every, "interval", time.Second, "sample every `DURATION`, at least 50ms")
		cli.Alias(fs, "i", "interval")
		cli.CountVar(fs, &samples, "count-max", 0, "stop after `N` samples; 0 = no limit")
		cli.Alias(fs, "n", "count-max")
		batch := fs.Bool("batch", false, "batch mode: print samples one after another")
		cli.Alias(fs, "b", "batch")
		return func(ctx context.Context, c *cli.Call) (err error) {
			if every < minInterval {
				return cli.Usagef("top: --interval %s: at least %s", every, minInterval)
			}
			if c.Output == cli.OutputCSV {
				return cli.Usagef("top: CSV is not supported; stat -o csv has the rates")
			}
			return verb.WithLink(ctx, c, func(cl *client.Client, l *verb.Link) error {
				return watch(ctx, c, cl, every, samples, *batch || c.Output == cli.OutputJSON)
			})
		}
	},
}

// TopFrame is one sample.
type TopFrame struct {
	Rates  Rates      `json:"rates"`
	Groups []TopGroup `json:"groups"`
	Queues []TopQueue `json:"queues"`
	Cut    bool       `json:"cut"` // there are more groups or topics than were asked for

	GroupsIncomplete bool     `json:"groups_incomplete"` // a partition's leader does not answer
	TopicsSkipped    []string `json:"topics_skipped"`    // their queues are incomplete or missing, because a partition has no leader
	NoQuorum         bool     `json:"no_quorum"`         // groups and queues are empty, because the node reaches no metadata leader
	Problems         []string `json:"problems"`          // as in health
}

// watch runs top: it takes a sample at each interval, and redraws the screen or, with batch or without a terminal,
// prints it. It ends after the given number of samples, if that is not 0, or when the user quits.
func watch(ctx context.Context, c *cli.Call, cl *client.Client, every time.Duration, samples int64, batch bool) (err error) {
	before, err := takeSample(ctx, cl, c.Now)
	if err != nil {
		return err
	}
	var screen *cli.Screen
	if !batch {
		if screen, err = c.OpenScreen(); err != nil {
			return err
		}
	}
	if screen != nil {
		defer func() { err = errors.Join(err, screen.Close()) }()
	}
	var f TopFrame
	for n := int64(0); samples == 0 || n < samples; n++ {
		// Wait for the next sample. On a screen, the key q ends the wait and the command.
		if screen == nil {
			if concurrent.Sleep(ctx, every) != nil {
				return nil
			}
		} else if key, err := screen.Key(ctx, every); err != nil || key == 'q' || ctx.Err() != nil {
			return err
		}
		if before, f, err = frame(ctx, c, cl, before); err != nil {
			return err
		}
		switch {
		case screen != nil:
			_, lines := screen.Size()
			err = screen.Draw(f.lines(c.Addr, lines-1))
		default:
			err = c.Object(f, func(w io.Writer) { fmt.Fprintln(w, strings.Join(f.lines(c.Addr, batchLines), "\n")) })
		}
		if err != nil {
			return err
		}
	}
	// Fail if the last sample is incomplete, so that a script does not take missing queues for empty ones.
	if f.NoQuorum || len(f.TopicsSkipped) > 0 {
		return cli.WithCode(cli.ExitTimeout, &protocol.Error{Code: protocol.NoQuorum, Detail: "the last sample lacks queues, because a leader is missing", Hint: "see millrace cluster status"})
	}
	return nil
}

// shownProblems is the maximum number of problems displayed.
const shownProblems = 3

// batchLines limits the lines per sample when the output is not a terminal.
const batchLines = 60

// frame collects the data for one screen of top, with the rates since the sample before. If a leader is lost during the
// attempt, it tries once more; the second attempt knows of the loss, and leaves out what that leader served.
func frame(ctx context.Context, c *cli.Call, cl *client.Client, before sample) (now sample, f TopFrame, err error) {
	if now, f, err = tryFrame(ctx, c, cl, before); errors.Is(err, protocol.NoQuorum) {
		return tryFrame(ctx, c, cl, before)
	}
	return now, f, err
}

// tryFrame takes a sample, and returns it with the rates since before, the broker's problems, and the groups and
// queues. It leaves out groups and queues if the node reaches no metadata leader.
func tryFrame(ctx context.Context, c *cli.Call, cl *client.Client, before sample) (now sample, f TopFrame, err error) {
	if now, err = takeSample(ctx, cl, c.Now); err != nil {
		return now, f, err
	}
	f.Rates = between(before, now)
	if f.Problems, err = verb.Problems(ctx, cl, now.stats); err != nil {
		return now, f, err
	}
	if led, member := now.stats["cluster_metadata_has_leader"]; member && led == 0 {
		f.Groups, f.Queues, f.TopicsSkipped, f.GroupsIncomplete, f.NoQuorum = []TopGroup{}, []TopQueue{}, []string{}, true, true
		return now, f, nil
	}
	var moreGroups, moreTopics bool
	if f.Groups, moreGroups, err = groupsByBacklog(ctx, cl); err != nil {
		return now, f, err
	}
	if f.Queues, moreTopics, f.TopicsSkipped, err = queuesByBacklog(ctx, cl); err != nil {
		return now, f, err
	}
	f.GroupsIncomplete = len(f.TopicsSkipped) > 0 || manage.GroupsIncomplete(ctx, cl) // which waits for leaders
	f.Cut = moreGroups || moreTopics
	return now, f, nil
}

// lines formats a sample in at most most lines: the rates, any problems and warnings, and tables of groups and queues.
// The tables share the remaining lines equally, and one takes over what the other does not need. Both are sorted by
// backlog, so the least important rows are cut.
func (f *TopFrame) lines(addr string, most int) []string {
	r, source := &f.Rates, "millrace at "+addr
	if r.Node != "" {
		source = "millrace, " + r.scope()
	}
	list := []string{
		fmt.Sprintf("%s  %s  cpu %.0f%%  rss %s  connections %d  topics %d  disk free %s", source, r.Time, r.CPU,
			cli.HumanSize(int64(r.RSS)), r.Connections, r.Topics, cli.HumanSize(int64(r.DiskFree))),
		fmt.Sprintf("in %s/s %s   out %s/s %s   requests %s/s   acks %s/s", cli.HumanCount(r.MessagesIn), perSecond(r.BytesIn),
			cli.HumanCount(r.MessagesOut), perSecond(r.BytesOut), cli.HumanCount(r.Requests), cli.HumanCount(r.Acks)),
		fmt.Sprintf("fsync %s/s, mean %.2f ms, running %.1f ms   not yet synced %s", cli.HumanCount(r.Syncs), r.SyncMillis, r.SyncRunning, cli.HumanSize(int64(r.Unsynced))),
	}
	if r.Node != "" {
		list = append(list, "the figures above are of that node; the groups and queues below are of the whole cluster")
	}
	for i, p := range f.Problems {
		if i == shownProblems {
			list = append(list, "more problems: millrace health lists them")
			break
		}
		list = append(list, "PROBLEM "+cli.Printable(p))
	}
	if r.Restarted {
		list = append(list, "the broker was restarted since the last sample")
	}
	if f.Cut {
		list = append(list, fmt.Sprintf("more than %d groups or topics: not all were queried", maxQueried))
	}
	if f.NoQuorum {
		list = append(list, "groups and queues are not shown, because this node reaches no metadata leader")
	} else if f.GroupsIncomplete {
		list = append(list, verb.GroupsMissing)
	}
	if n := len(f.TopicsSkipped); n > 0 {
		list = append(list, fmt.Sprintf("the queues of %s are incomplete, because a partition has no leader: %s", cli.Plural(n, "topic"), strings.Join(f.TopicsSkipped, ", ")))
	}
	// Share the remaining lines between the tables, each of which also needs a blank line and a header.
	room := max(0, most-len(list)-4)
	forGroups := min(len(f.Groups), max(room/2, room-len(f.Queues)))
	if len(f.Groups) > 0 && forGroups > 0 {
		table := cli.NewTextTable()
		table.Add([]string{"GROUP", "MEMBERS", "LAG AT MOST", "BEHIND"})
		for _, g := range f.Groups[:forGroups] {
			behind := "-"
			if g.LagSeconds != nil {
				behind = cli.HumanSeconds(*g.LagSeconds)
			}
			table.Add([]string{g.Name, fmt.Sprint(g.Members), countText(g.Lag, g.Unreadable), behind})
		}
		list = append(append(list, ""), tableLines(table)...)
	}
	if forQueues := min(len(f.Queues), room-forGroups); forQueues > 0 {
		table := cli.NewTextTable()
		table.Add([]string{"TOPIC", "QUEUE", "CONSUMERS", "READY", "LEASED", "RETRYING", "DEAD"})
		for _, q := range f.Queues[:forQueues] {
			n := func(count uint64) string { return countText(count, q.Unreadable) }
			ready := n(q.Ready)
			if q.Held > 0 {
				ready += fmt.Sprintf(" (+%s behind a transaction)", n(q.Held))
			}
			table.Add([]string{q.Topic, q.Name, fmt.Sprint(q.Consumers), ready, n(q.Leased), n(q.Retrying), n(q.Dead)})
		}
		list = append(append(list, ""), tableLines(table)...)
	}
	return list
}

// countText formats a count, followed by +? if it leaves out partitions that cannot be read.
func countText(n uint64, unreadable int) string {
	if unreadable > 0 {
		return fmt.Sprint(n, "+?")
	}
	return fmt.Sprint(n)
}

func tableLines(t *cli.TextTable) []string {
	return strings.Split(strings.TrimRight(t.String(), "\n"), "\n")
}
