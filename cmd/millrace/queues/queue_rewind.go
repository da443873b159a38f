package queues

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// This file has the command queues rewind.

// Rewind is the command subs rewind.
var Rewind = cli.Command{
	Name:    "subs rewind",
	Args:    "TOPIC QUEUE --to POSITION | --withdraw",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Deliver a queue's earlier messages again",
	Help: "# What is replayed\n" +
		"The queue takes its messages from POSITION on again, through its present filter, even those that were acked, dead or purged. Cancelled jobs stay cancelled. " +
		"POSITION is start, 45678 (an offset), -100 (the last 100), -15m (that long ago) or a time such as 2026-11-30T10:00Z, " +
		"resolved in each partition (millrace help positions).\n" +
		"# Workers and publishers\n" +
		"Workers stay connected. In each partition, the running jobs end first, and no other job starts until then. " +
		"Unfinished jobs stay in the queue, and get all their attempts back. " +
		"Replayed messages do not count toward max_backlog.\n" +
		"# Withdrawing\n" +
		"--withdraw cancels a rewind that waits for running jobs, and takes the finished jobs that wait for their replay out of the queue. " +
		"Leased, unfinished and new jobs stay.\n" +
		"# Confirmation\n" +
		"Asks for the queue's name on standard input, unless --yes is given. --dry-run shows what would be replayed.",
	Prepare: `seq 1 9 | millrace produce orders -q; millrace consume orders --queue totals -n 9 > seen`,
	Examples: "millrace queues rewind orders totals --to -24h --dry-run # count the messages of the last day\n" +
		"millrace queues rewind orders totals --to start --yes # replay all that the topic has\n" +
		"millrace queues rewind orders totals --withdraw --yes # skip the rest of the replay",
	Setup: setupRewind,
}

// setupRewind registers the flags of queues rewind, and returns the function that starts a rewind or withdraws one.
func setupRewind(fs *flag.FlagSet) cli.RunFunc {
	to := fs.String("to", "", "the `POSITION` from which messages are delivered again")
	partition := fs.Int("partition", -1, "rewind only partition `N`; -1 = all")
	withdraws := fs.Bool("withdraw", false, "end the queue's rewind early, instead of starting one")
	agree := verb.ConsentFlags(fs, "replayed")
	return func(ctx context.Context, c *cli.Call) (err error) {
		switch {
		case *withdraws && *to != "":
			return cli.Usagef("queues rewind: --withdraw takes no --to")
		case !*withdraws && *to == "":
			return cli.Usagef("queues rewind: --to POSITION is required")
		case *partition < -1 || *partition >= protocol.MaxPartitions:
			return cli.Usagef("queues rewind: --partition: %d is not a partition: write 0 to %d", *partition, protocol.MaxPartitions-1)
		}
		r := client.Rewind{Topic: c.Args[0], Queue: c.Args[1]}
		if *partition >= 0 {
			r.Partition = new(uint32(*partition))
		}
		if *withdraws {
			w := client.RewindWithdrawal{Topic: r.Topic, Queue: r.Queue, Partition: r.Partition}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				return verb.AdviseSubscription(w.Topic, w.Queue, withdraw(ctx, c, cl, w, agree))
			})
		}
		if r.To, err = protocol.ParsePosition(*to, c.Now()); err != nil {
			return cli.Usagef("queues rewind: --to: %w", err)
		}
		verb.NoteTime(c, r.To)
		return verb.WithClient(ctx, c, func(cl *client.Client) error {
			return verb.AdviseSubscription(r.Topic, r.Queue, rewind(ctx, c, cl, r, agree))
		})
	}
}

// rewindFacts is the result or the preview.
type rewindFacts struct {
	Topic  string `json:"topic"`
	Queue  string `json:"queue"`
	DryRun bool   `json:"dry_run"`
	manage.RewindResult
}

// rewind previews a rewind, starts it if the user agrees, and prints the result. If only some partitions were rewound,
// it prints them and also returns the error.
func rewind(ctx context.Context, c *cli.Call, cl *client.Client, r client.Rewind, agree *verb.Consent) error {
	var result manage.RewindResult
	r.Preview = true
	bound, bindErr := verb.BindToPrompt(ctx, cl, agree.Dry, protocol.OpSubscriptionRewind, r.Topic, r.Queue)
	preview := func() (_ verb.Preview, err error) {
		result, err = manage.Rewind(bound, cl, r)
		text := describeRewind("This replays", r, result) + "\nTheir handlers run again, even if the jobs were purged. Cancelled jobs do not run."
		return verb.Preview{Text: text, Messages: result.Total}, err
	}
	shown, err := preview()
	if err := cmp.Or(err, bindErr); err != nil {
		return err
	}
	const unlimited = "Jobs that workers start until you answer run again too. To prevent that, pause the queue first."
	ok, err := agree.AskCounted(c, r.Queue, shown, unlimited, preview)
	if err != nil {
		return err
	}
	if ok {
		r.Preview = false
		if result, err = manage.Rewind(bound, cl, r); len(result.Partitions) == 0 {
			return err
		}
	}
	printed := c.Object(rewindFacts{r.Topic, r.Queue, agree.Dry, result}, func(w io.Writer) {
		fmt.Fprintln(w, describeRewind(agree.Verb("replaying", "would replay"), r, result))
	})
	return errors.Join(err, printed)
}

// describeRewind returns a sentence that begins with action, and a line for each partition.
func describeRewind(action string, r client.Rewind, result manage.RewindResult) string {
	var b strings.Builder
	messages := cli.Plural(int(result.Messages), "finished message")
	fmt.Fprintf(&b, "%s at most %s in the queue %s of %s", action, messages, r.Queue, r.Topic)
	if result.Match != "" {
		fmt.Fprintf(&b, ", through its filter %s", result.Match)
	}
	for _, p := range result.Partitions {
		fmt.Fprintf(&b, "\n  %s/%d: %d from offset %d", r.Topic, p.Partition, p.Messages, p.From)
		if p.Truncated {
			b.WriteString("; earlier messages have been removed")
		}
	}
	if result.Waiting > 0 {
		fmt.Fprintf(&b, "\nIt also restarts %s at once, with all attempts.",
			cli.Plural(int(result.Waiting), "waiting job"))
	}
	if result.Running > 0 {
		fmt.Fprintf(&b, "\nThe queue has %s. A partition starts no other job until its running ones have ended, and replays those too.", cli.Plural(int(result.Running), "running job"))
	}
	return b.String()
}
