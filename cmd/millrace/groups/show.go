package groups

import (
	"context"
	"flag"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Ls is the command groups ls.
var Ls = cli.Command{
	Name:    "groups ls",
	Args:    "[PATTERN]",
	MaxArgs: 1,
	Summary: "List consumer groups",
	Help: "Lists the consumer groups (consume -g) that have members or committed offsets. PATTERN is a name with * ? and [a-z]. The " +
		"topics and partitions shown are those that members are reading now. queues ls lists queues.",
	Prepare:  `seq 1 9 | millrace produce orders -q; millrace consume orders -g billing -n 3 > seen`,
	Examples: `millrace groups ls # with the number of their members`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			pattern := "*"
			if len(c.Args) > 0 {
				pattern = c.Args[0]
			}
			if _, err := path.Match(pattern, ""); err != nil {
				return cli.Usagef("groups ls: pattern %q: %w", pattern, err)
			}
			own := *c
			own.Args = nil // a pattern is not a topic
			return verb.WithClient(ctx, &own, func(cl *client.Client) error { return list(ctx, c, cl, pattern) })
		}
	},
}

// list prints the groups whose names match a pattern, and warns if some may be missing because a leader does not
// answer.
func list(ctx context.Context, c *cli.Call, cl *client.Client, pattern string) error {
	out := c.Rows("group", "state", "members", "generation", "topics", "partitions")
	for g, err := range cl.Groups(ctx) {
		if err != nil {
			return err
		}
		// Group names may contain slashes, which * must match too.
		if ok, err := path.Match(hideSlashes(pattern), hideSlashes(g.Name)); err == nil && ok {
			out.Add(g.Name, manage.GroupPhaseName(g.Phase), g.Members, g.Epoch, g.Topics, g.Partitions)
		}
	}
	if manage.GroupsIncomplete(ctx, cl) {
		c.Alert(verb.GroupsMissing)
	}
	return out.Flush()
}

// Show is the command groups show.
var Show = cli.Command{
	Name:    "groups show",
	Args:    "GROUP",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Show a group's diagnosis, members, committed offsets and lag",
	Help: "# Columns\n" +
		"COMMITTED is the next offset to read, LAG at most how many records follow until END, and BEHIND " +
		"the age of the record at COMMITTED. Every partition of the group's topics is listed; without a commit, " +
		"lag counts from the " +
		"first retained record. BEHIND is - until the group has committed somewhere in the topic. With --over, RATE is " +
		"the records committed per second, without those that retention or a trim has removed.\n" +
		markHelp +
		"# Failing records\n" +
		"If the handler of a Go member fails on a record or is stuck in a call, its partition waits. Up to 20 such " +
		"records are listed with their errors, in JSON as activity.failing.\n" +
		"# JSON and CSV\n" +
		"With -o json: " +
		`{"group","state","generation","lag","lag_seconds","members":[{"member","client","instance","phase","since","session_seconds","quiet_seconds","partitions","lag","lag_seconds","rate","mark"}],"partitions":[{"topic","partition","committed","end","lag","lag_seconds","owner","client","epoch","moving","rate","problem"}]}.` + "\n" +
		"committed, lag_seconds, owner and rate are null if there is no value. An unreadable partition has a problem, " +
		"null for end and lag, and is not counted in the group's lag. generation counts the assignments since the group " +
		"had its first member. activity is what GET /v1/groups/GROUP/activity returns. CSV has a row for each partition.",
	Prepare:  `seq 1 9 | millrace produce orders -q; millrace consume orders -g billing -n 3 > seen`,
	Examples: "millrace groups show billing # members, and each partition's offset and lag",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var over time.Duration
		cli.DurationVar(fs, &over, "over", 0, "sample twice, `DURATION` apart, to show rates and growing lag; 0 = once")
		return func(ctx context.Context, c *cli.Call) error {
			if err := protocol.ValidGroup(c.Args[0]); err != nil {
				return cli.WithCode(cli.ExitUsage, err)
			}
			own := *c
			own.Args = nil // it is not a topic
			return verb.WithClient(ctx, &own, func(cl *client.Client) error { return show(ctx, c, cl, over) })
		}
	},
}

// show prints a group's state, the broker's diagnosis, its members and its partitions, and warns about anything that
// could not be read. If over is not 0, it describes the group twice, that far apart, to add the rates at which the
// members consume. CSV has only the partitions.
func show(ctx context.Context, c *cli.Call, cl *client.Client, over time.Duration) error {
	info, err := Look(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	if manage.GroupsIncomplete(ctx, cl) {
		c.Alert("group %s: topics may be missing, because a partition's leader does not answer", info.Summary.Name)
	}
	before := info
	if over > 0 {
		began := c.Now()
		if err := concurrent.Sleep(ctx, over); err != nil {
			return err
		}
		if info, err = Look(ctx, cl, c.Args[0]); err != nil {
			return err
		}
		over = c.Now().Sub(began)
		skipRemoved(ctx, cl, &before, &info)
	}
	facts := factsOf(&info, &before, over)
	problems := Problems(ctx, cl, &info)
	for i := range facts.Partitions {
		p := &facts.Partitions[i]
		if err := problems[protocol.Address{Topic: p.Topic, Partition: p.Partition}]; err != nil {
			p.Problem = err.Error()
			c.Alert("group %s: %s/%d cannot be read, and is not included in the lag: %v", info.Summary.Name, p.Topic, p.Partition, err)
		}
	}
	if c.Output == cli.OutputCSV {
		return partitionRows(c, facts.Partitions, over > 0)
	}
	explained := new(activity.GroupActivity)
	if err := raw.Of(cl).Ask(ctx, protocol.OpGroupActivity, c.Args[0], nil, explained); err != nil {
		return err
	}
	unreadable := func(p PartitionFacts) bool { return p.Lag == nil }
	lag := LagText(facts.Lag, slices.ContainsFunc(facts.Partitions, unreadable))
	return c.Object(explainedFacts{facts, explained}, func(w io.Writer) {
		fmt.Fprintf(w, "%s   %s   generation %d   %s   lag %s%s\n", cli.Printable(facts.Group), facts.State, facts.Generation, cli.Plural(len(facts.Members), "member"),
			lag, behindText(facts.LagSeconds))
		fmt.Fprintln(w, explained.Diagnosis)
		inner := &cli.Call{World: cli.World{Stdout: w}}
		if len(explained.Failing) > 0 {
			fmt.Fprintln(w)
			_ = failingRows(inner, explained.Failing, c.Now()) // w keeps its error
		}
		if len(facts.Members) > 0 {
			fmt.Fprintln(w)
			_ = memberRows(inner, facts.Members, over > 0) // w keeps its error
		}
		if len(facts.Partitions) > 0 {
			fmt.Fprintln(w)
			_ = partitionRows(inner, facts.Partitions, over > 0) // w keeps its error
		}
	})
}

type explainedFacts struct {
	Facts
	Activity *activity.GroupActivity `json:"activity,omitempty"`
}

func behindText(s *float64) string {
	if s == nil {
		return ""
	}
	return ", " + spanText(*s) + " behind"
}

func spanText(s float64) string { return cli.HumanSpan(time.Duration(s * float64(time.Second))) }

// cell formats an optional value for a table. A missing one is empty in CSV and a dash in text. The function text,
// which may be nil, formats a value for people; CSV gets the value itself.
func cell[T any](c *cli.Call, v *T, text func(T) string) any {
	switch {
	case v == nil && c.Output == cli.OutputCSV:
		return nil
	case v == nil:
		return "-"
	case c.Output == cli.OutputCSV || text == nil:
		return *v
	}
	return text(*v)
}

// memberRows prints a row for each member. rates adds the column of the rate, which needs two samples.
func memberRows(c *cli.Call, list []MemberFacts, rates bool) error {
	columns := []string{"member", "client", "instance", "phase", "since", "heard", "partitions", "lag", "behind"}
	if rates {
		columns = append(columns, "rate")
	}
	out := c.Rows(append(columns, "mark")...)
	for i := range list {
		m := &list[i]
		row := []any{m.Member, m.Client, m.Instance, m.Phase, m.Since, spanText(m.QuietSeconds) + " ago", m.Partitions, m.Lag, cell(c, m.LagSeconds, spanText)}
		if rates {
			row = append(row, cell(c, m.Rate, rateText))
		}
		out.Add(append(row, m.Mark)...)
	}
	return out.Flush()
}

// failingRows prints a row for each record that holds up its partition.
func failingRows(c *cli.Call, list []activity.FailingRecord, now time.Time) error {
	out := c.Rows("failing_record", "attempts", "since", "error")
	for i := range list {
		r := &list[i]
		since := cli.HumanSpan(max(0, now.Sub(r.Since))) + " ago"
		out.Add(r.Address().String(), r.Attempts, since, verb.FirstLine(r.Error, protocol.MaxFailingError))
	}
	return out.Flush()
}

func rateText(r float64) string { return fmt.Sprintf("%.0f/s", r) }

// partitionRows prints a row for each partition of a group. rates adds the column of the rate, which needs two samples.
func partitionRows(c *cli.Call, list []PartitionFacts, rates bool) error {
	columns := []string{"topic", "partition", "committed", "end", "lag", "behind"}
	if c.Output == cli.OutputCSV {
		columns[5] = "lag_seconds"
	}
	if rates {
		columns = append(columns, "rate")
	}
	out := c.Rows(append(columns, "owner", "client", "epoch", "moving")...)
	for i := range list {
		p := &list[i]
		row := []any{p.Topic, p.Partition, cell(c, p.Committed, nil), cell(c, p.End, nil), cell(c, p.Lag, nil), cell(c, p.LagSeconds, spanText)}
		if rates {
			row = append(row, cell(c, p.Rate, rateText))
		}
		out.Add(append(row, cell(c, p.Owner, nil), p.Client, p.Epoch, p.Moving)...)
	}
	return out.Flush()
}

// hideSlashes lets the wildcards of path.Match match a slash, which is an ordinary character in a group's name.
func hideSlashes(s string) string { return strings.ReplaceAll(s, "/", "\x00") }

// LagText is a lag in words. incomplete says that it leaves out partitions which cannot be read.
func LagText(lag uint64, incomplete bool) string {
	text := display.AtMost(lag, cli.Plural(int(lag), "record"))
	if incomplete {
		text += " in the readable partitions"
	}
	return text
}
