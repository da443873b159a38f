package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Ls is the command queues ls.
var Ls = cli.Command{
	Name:    "subs ls",
	Args:    "[TOPIC]",
	MinArgs: 0, MaxArgs: 1,
	Summary: "List all queues, or those of a topic",
	Help: "# All queues\n" +
		"Without a topic, it lists every queue that you may describe, with its state and its backlog of ready, leased " +
		"and retrying jobs. state is the kind of the diagnosis that queues show prints.\n" +
		"# The queues of a topic\n" +
		"With a topic, it also counts the jobs that have ended: each message that a queue accepted is ready, leased, " +
		"retrying, acked, dead, expired, filtered, cancelled, purged, replaced or skipped. " +
		"CSV then has neither state nor workers.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: "millrace queues ls # the state and backlog of all queues\nmillrace queues ls emails # all counters of one topic's queues",
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				if len(c.Args) == 0 {
					return listAllQueues(ctx, c, cl)
				}
				return listSubscriptions(ctx, c, cl)
			})
		}
	},
}

// listSubscriptions prints all counters of the queues of the topic c.Args[0], followed by notes and by warnings about
// partitions that the counts leave out. Text has the rarer counts only in its notes.
func listSubscriptions(ctx context.Context, c *cli.Call, cl *client.Client) error {
	view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	columns := []string{"subscription", "kind", "consumers", "accepted", "ready", "leased", "retrying", "acked", "dead", "expired", "paused"}
	if c.Output != cli.OutputCSV {
		columns = append(columns, "workers", "state")
	}
	if c.Output == cli.OutputJSON {
		columns = append(columns, "behind_transaction", "match", "unexamined")
	}
	common := len(columns) // each row is cut to these
	if !isText(c) {
		for _, rare := range rareCounts(new(manage.QueueCounts)) {
			columns = append(columns, rare.name)
		}
	}
	var notes listNotes
	out := c.Rows(withoutKindInText(c, columns)...)
	err = notes.eachQueue(ctx, c, cl, view, c.Args[0], func(s *protocol.SubscriptionInfo, n *manage.QueueCounts, f *activity.Figures) {
		row := []any{s.Spec.Name, s.Spec.Kind.String(), s.Consumers, n.Accepted, n.Ready, n.Leased, n.Retrying, n.Acked, n.Dead, n.Expired, s.Spec.Settings.Paused(),
			f.WorkerCount, string(f.State), f.BehindTransaction, s.Spec.Match, f.Unexamined}
		row = row[:common]
		for _, rare := range rareCounts(n) {
			row = append(row, rare.n)
		}
		out.Add(withoutKindInText(c, row[:len(columns)])...)
	})
	if err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}
	notes.print(c)
	return warn(ctx, c, cl, view)
}

// withoutKindInText leaves the column kind out of a table for people. Both kinds of queue behave the same, and the
// usual one is called "group", which reads as a consumer group.
func withoutKindInText[T any](c *cli.Call, row []T) []T {
	if c.Output == cli.OutputJSON || c.Output == cli.OutputCSV {
		return row
	}
	const kindColumn = 1
	return slices.Concat(row[:kindColumn], row[kindColumn+1:])
}

// warn prints the problems of the topic c.Args[0], since its queues' counts leave out partitions that cannot be read.
// Of these, only a partition without a leader also makes the command fail.
func warn(ctx context.Context, c *cli.Call, cl *client.Client, view *manage.Availability) error {
	err := verb.Warn(ctx, c, cl, c.Args[0])
	if omitted := verb.Omitted(view); errors.Is(omitted, protocol.NoQuorum) {
		return errors.Join(omitted, err)
	}
	return err
}

// Show is the command queues show.
var Show = cli.Command{
	Name:    "subs show",
	Args:    "TOPIC QUEUE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Show a queue's diagnosis, last minute, workers, counters and settings",
	Help: "# JSON output\n" +
		"With -o json: " +
		`{"accepted","ready","leased","retrying","acked","dead","expired","filtered","topic","subscription","kind","generation","created","consumers","paused","dead_letters","match","settings":{…},"partitions":[{"partition","consumers","start","floor","end","accepted",…}],"activity":{…}}.` + "\n" +
		"activity is what GET /v1/topics/TOPIC/queues/QUEUE/activity returns: state, diagnosis, rates, last_minute and " +
		"workers. The counts cancelled, purged, replaced and skipped follow filtered unless they are 0. " +
		"accepted is always the sum of the other counts. Below floor everything is settled.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: `millrace queues show emails mailer # with the numbers of its jobs in each state`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				view, err := manage.AvailabilityOf(ctx, cl, c.Args[0])
				if err != nil {
					return err
				}
				info, err := view.DescribeSubscription(ctx, cl, c.Args[0], c.Args[1])
				if err != nil {
					return verb.AdviseSubscription(c.Args[0], c.Args[1], err)
				}
				explained, err := askActivity(ctx, cl, c.Args[0], c.Args[1])
				if err != nil {
					return verb.AdviseSubscription(c.Args[0], c.Args[1], err)
				}
				if err := printSubscription(ctx, c, cl, info, explained, view.Unavailable(c.Args[0])...); err != nil {
					return err
				}
				return warn(ctx, c, cl, view)
			})
		}
	},
}

// subscriptionFacts is the JSON form of a subscription. The names of the counts are stable.
type subscriptionFacts struct {
	manage.QueueCounts
	Topic        string              `json:"topic"`
	Subscription string              `json:"subscription"`
	Kind         string              `json:"kind"`
	Generation   uint32              `json:"generation"`
	Created      string              `json:"created"` // RFC 3339
	Consumers    uint32              `json:"consumers"`
	Paused       bool                `json:"paused"`
	DeadLetters  string              `json:"dead_letters"` // topic; empty = none
	Match        string              `json:"match"`        // empty = no filter
	Settings     map[string]uint64   `json:"settings"`     // times in milliseconds
	Partitions   []subscriptionPlace `json:"partitions"`
	Activity     *activity.Queue     `json:"activity,omitempty"`
	Unavailable  []uint32            `json:"unavailable_partitions,omitempty"` // which the counts leave out
}

// subscriptionPlace is a subscription in one partition.
type subscriptionPlace struct {
	Partition uint32 `json:"partition"`
	Consumers uint32 `json:"consumers"`
	Start     uint64 `json:"start"`
	Floor     uint64 `json:"floor"`
	End       uint64 `json:"end"`
	manage.QueueCounts
}

func subscriptionFactsOf(ctx context.Context, cl *client.Client, topic string, info protocol.SubscriptionInfo,
	explained *activity.Queue) subscriptionFacts {
	var figures *activity.Figures
	if explained != nil {
		figures = &explained.Figures
	}
	counts, byPartition := manage.CountsOf(ctx, cl, topic, &info, figures)
	f := subscriptionFacts{QueueCounts: counts, Activity: explained, Topic: topic, Subscription: info.Spec.Name, Kind: info.Spec.Kind.String(),
		Generation: info.Generation, Created: TimeText(info.Created), Consumers: info.Consumers, DeadLetters: jobs.LetterTopicOf(topic, &info.Spec),
		Paused: info.Spec.Settings.Paused(), Match: info.Spec.Match, Settings: map[string]uint64{}, Partitions: []subscriptionPlace{}}
	for i := range protocol.QueueSettings {
		spec := &protocol.QueueSettings[i]
		f.Settings[spec.Name] = info.Spec.Settings.Get(spec.ID)
	}
	for i, p := range info.Partitions {
		f.Partitions = append(f.Partitions, subscriptionPlace{p.Partition, p.Consumers, p.Start, p.Floor, p.End, byPartition[i]})
	}
	return f
}

// printSubscription prints a queue's counts, settings and partitions; CSV has only a row for each partition. explained
// is the queue's diagnosis and recent activity, or nil. unavailable lists the partitions that the counts leave out.
func printSubscription(ctx context.Context, c *cli.Call, cl *client.Client, info protocol.SubscriptionInfo,
	explained *activity.Queue, unavailable ...uint32) error {
	topic := c.Args[0]
	facts := subscriptionFactsOf(ctx, cl, topic, info, explained)
	facts.Unavailable = unavailable
	if c.Output == cli.OutputCSV {
		return placeRows(c, facts.Partitions, func(int) bool { return true })
	}
	return c.Object(facts, func(w io.Writer) {
		n := &facts.QueueCounts
		fmt.Fprintf(w, "%s of %s   queue, %s   created %s\n\n", facts.Subscription, topic, cli.Plural(int(facts.Consumers), "consumer"), facts.Created)
		if facts.Paused {
			fmt.Fprintf(w, "paused: no message is delivered until millrace queues resume %s %s\n\n", topic, display.ShellWord(facts.Subscription))
		}
		if len(unavailable) > 0 {
			fmt.Fprintf(w, "without %s: ", manage.PartitionsInWords(unavailable))
		}
		fmt.Fprintf(w, "%s\n\n", sumText(n))
		if explained != nil {
			printActivity(w, explained)
		}
		settings := cli.NewTextTable()
		for i := range protocol.QueueSettings {
			spec := &protocol.QueueSettings[i]
			settings.Add([]string{"  " + spec.Name, verb.SettingLine(spec, facts.Settings[spec.Name])})
		}
		dead := facts.DeadLetters
		if dead == "" {
			dead = "none"
		}
		if settingrules.IsLastStop(topic, &info.Spec) {
			dead = "none; max_attempts does not apply, so letters that fail stay here"
		}
		settings.Add([]string{"  dead letters", dead})
		settings.Add([]string{"  match", filterText(facts.Match)})
		fmt.Fprintf(w, "%s\n", settings)
		// Print the partitions through a call that writes to w.
		inner := &cli.Call{World: cli.World{Stdout: w}}
		occurs := func(rare int) bool { return rareCounts(n)[rare].n > 0 }
		_ = placeRows(inner, facts.Partitions, occurs) // w keeps its error
	})
}

// rareCount is a count that text shows only if it is not zero.
type rareCount struct {
	name string
	n    uint64
}

func rareCounts(n *manage.QueueCounts) []rareCount {
	return slices.Concat(keptOutCounts(n), withdrawnCounts(n))
}

// keptOutCounts are the messages that did not become jobs.
func keptOutCounts(n *manage.QueueCounts) []rareCount {
	return []rareCount{{"filtered", n.Filtered}, {"skipped", n.Skipped}}
}

// withdrawnCounts are the jobs that a request has ended.
func withdrawnCounts(n *manage.QueueCounts) []rareCount {
	return []rareCount{{"cancelled", n.Cancelled}, {"purged", n.Purged}, {"replaced", n.Replaced}}
}

// termsOf words the counts that are not zero.
func termsOf(counts []rareCount) (terms []string) {
	for _, c := range counts {
		if c.n > 0 {
			terms = append(terms, fmt.Sprintf("%d %s", c.n, c.name))
		}
	}
	return terms
}

// sumText is the equation of a queue's counts.
func sumText(n *manage.QueueCounts) string {
	first := fmt.Sprintf("%d accepted = %d ready + %d leased + %d retrying + %d acked",
		n.Accepted, n.Ready, n.Leased, n.Retrying, n.Acked)
	failed := fmt.Sprintf("%d dead + %d expired", n.Dead, n.Expired)
	terms := slices.Concat([]string{first}, termsOf(keptOutCounts(n)), []string{failed}, termsOf(withdrawnCounts(n)))
	return strings.Join(terms, " + ")
}

// placeRows prints a row for each partition. Of the rare counts, it has those that shown selects by their index.
func placeRows(c *cli.Call, list []subscriptionPlace, shown func(rare int) bool) error {
	columns := []string{"partition", "consumers", "start", "floor", "end", "accepted", "ready", "leased", "retrying",
		"acked", "dead", "expired"}
	for i, rare := range rareCounts(new(manage.QueueCounts)) {
		if shown(i) {
			columns = append(columns, rare.name)
		}
	}
	out := c.Rows(columns...)
	for _, p := range list {
		row := []any{p.Partition, p.Consumers, p.Start, p.Floor, p.End, p.Accepted, p.Ready, p.Leased, p.Retrying,
			p.Acked, p.Dead, p.Expired}
		for i, rare := range rareCounts(&p.QueueCounts) {
			if shown(i) {
				row = append(row, rare.n)
			}
		}
		out.Add(row...)
	}
	return out.Flush()
}

// Rm is the command queues rm.
var Rm = cli.Command{
	Name:    "subs rm",
	Args:    "TOPIC QUEUE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Remove a queue and its backlog",
	Help: "The messages stay in the topic and in other queues. Asks for the queue's name on standard input, unless --yes " +
		"is given. --dry-run shows what would be removed.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: `millrace queues rm emails mailer --yes # the messages stay in the topic`,
	Setup:    withConsent("removed", protocol.OpSubscriptionDelete, removeSubscription),
}

// discardFunc asks for consent, and discards messages of the queue that c.Args name.
type discardFunc func(ctx context.Context, c *cli.Call, cl *client.Client, agree *verb.Consent) error

// withConsent returns the Setup of a command that discards a queue's messages with the request op, after confirmation.
// It adds --yes and --dry-run, whose help uses the word done. The request is tied to the queue as it is before the
// prompt, so that one which is recreated meanwhile is not affected.
func withConsent(done string, op protocol.Opcode, discard discardFunc) func(*flag.FlagSet) cli.RunFunc {
	return func(fs *flag.FlagSet) cli.RunFunc {
		agree := verb.ConsentFlags(fs, done)
		return func(ctx context.Context, c *cli.Call) error {
			topic, name := c.Args[0], c.Args[1]
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				ctx, err := verb.BindToPrompt(ctx, cl, agree.Dry, op, topic, name)
				if err != nil {
					return err
				}
				return discard(ctx, c, cl, agree)
			})
		}
	}
}

// unsubscription is the result or preview of queues rm.
type unsubscription struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Unsettled    uint64 `json:"unsettled"`
	Consumers    uint32 `json:"consumers"`
	DryRun       bool   `json:"dry_run"`
	Unexamined   uint64 `json:"unexamined,omitzero"`
	Batches      uint64 `json:"batches,omitzero"`
	Uncounted    int    `json:"uncounted_partitions,omitzero"`
}

// withWarnings puts each warning on a line of its own after text.
func withWarnings(text string, warnings []string) string {
	return strings.Join(append([]string{text}, warnings...), "\n")
}

// removeSubscription deletes a queue after confirmation, and prints how many unsettled messages it had.
func removeSubscription(ctx context.Context, c *cli.Call, cl *client.Client, agree *verb.Consent) error {
	topic, name := c.Args[0], c.Args[1]
	var d manage.Discard
	preview := func() (_ verb.Preview, err error) {
		d, err = jobs.PreviewQueueDeletion(ctx, cl, topic, name)
		return verb.Preview{Text: withWarnings(d.Summary, d.Warnings), Messages: d.Total}, verb.AdviseSubscription(topic, name, err)
	}
	shown, err := preview()
	if err != nil {
		return err
	}
	ok, err := agree.AskCounted(c, name, shown, "Jobs that arrive until you answer are removed too.", preview)
	if err != nil {
		return err
	}
	if ok {
		// A queue that is already gone is the wanted result.
		if err := cl.DeleteSubscription(ctx, topic, name); err != nil && !errors.Is(err, protocol.UnknownSubscription) {
			return err
		}
	}
	gone := unsubscription{topic, name, d.Jobs() + d.Held, d.Consumers, agree.Dry, d.Unexamined, d.Batches, d.Uncounted}
	return c.Object(gone, func(w io.Writer) {
		result := fmt.Sprintf("%s %s of %s: %s forgotten",
			agree.Verb("removed", "would remove"), name, topic, cli.Plural(int(gone.Unsettled), "unsettled message"))
		fmt.Fprintln(w, withWarnings(result, d.Warnings))
	})
}
