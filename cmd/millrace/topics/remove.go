package topics

import (
	"context"
	"flag"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// Rm is the command topics rm.
var Rm = cli.Command{
	Name:    "topics rm",
	Args:    "TOPIC",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Remove a topic with all of its messages",
	Help: "Asks for the topic's name on standard input, unless --yes is given. With --dry-run it says what would be removed. " +
		"It refuses while the topic holds messages of transactions that have not reached other topics, or while a partition that may hold some is not served.\n" +
		"# Dead letters\n" +
		"Dead letters are stored in other topics. If the topic has any, the command needs --dead-letters. " +
		"Give keep if you will restore the topic or create it again.\n" +
		"delete drops the topic's waiting letters, and leaves those of other topics alone. It also removes TOPIC.dlq, " +
		"unless that has other messages, or another queue or a group uses it. A topic that stays stores the dropped letters " +
		"until its retention removes them.",
	Prepare: `millrace produce orders hi -q`,
	Examples: "millrace topics rm orders --dry-run # show what would be removed\n" +
		"millrace topics rm orders --yes # without confirmation",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var o removeOptions
		fs.BoolVar(&o.yes, "yes", false, "do not ask for confirmation")
		fs.BoolVar(&o.dry, "dry-run", false, "show what would be removed, and do nothing")
		fs.BoolVar(&o.force, "force", false, "discard messages of transactions that have not reached other topics")
		o.letters = cli.ChoiceVar(fs, "dead-letters", refuseLetters, "`ACTION` if the topic has dead letters: refuse, delete or keep", deleteLetters, keepLetters)
		return func(ctx context.Context, c *cli.Call) error {
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return o.remove(ctx, c, cl) })
		}
	},
}

// The values of --dead-letters.
const (
	refuseLetters = "refuse"
	deleteLetters = "delete"
	keepLetters   = "keep"
)

// removeOptions are the flags of topics rm.
type removeOptions struct {
	yes, dry, force bool
	letters         *string
}

// lettersToDelete returns the dead letters that go with the topic. It fails if there are some, and the user has not said
// what becomes of them.
func (o *removeOptions) lettersToDelete(ctx context.Context, c *cli.Call, cl *client.Client) (none jobs.TopicLetters, err error) {
	if *o.letters == keepLetters {
		return none, nil
	}
	found, err := jobs.FindTopicLetters(ctx, cl, c.Args[0])
	switch {
	case *o.letters == deleteLetters:
		return found, err
	case found.Summary != "":
		return none, fmt.Errorf("removing %s would leave %s behind, with keys and values; nothing was done "+
			"(add --dead-letters delete, or --dead-letters keep if you will restore the topic)", c.Args[0], found.Summary)
	case err != nil: // a deletion must not need the rights or the partitions of another topic
		c.Alert("any dead letters of %s stay, because they cannot be examined: %s", c.Args[0], cli.ErrorText(err))
	}
	return none, nil
}

// remove deletes a topic, and prints how much it held. A dry run only counts.
func (o *removeOptions) remove(ctx context.Context, c *cli.Call, cl *client.Client) error {
	name, dry := c.Args[0], o.dry
	ctx, err := verb.BindToPrompt(ctx, cl, dry, protocol.OpTopicDelete, name, "")
	if err != nil {
		return err
	}
	removed, err := countRemoval(ctx, cl, name)
	if err == nil && len(removed.Unavailable) > 0 {
		// Some partitions could not be counted. A node that is cut off describes healthy partitions as failed, while
		// the deletion would go to another node. Such a node refuses to list topics, which moves the client to a node
		// with a quorum. So start a listing, and then count again.
		for _, err = range cl.Topics(ctx) {
			break
		}
		if err == nil {
			removed, err = countRemoval(ctx, cl, name)
		}
	}
	if err != nil {
		return err
	}
	removed.DryRun = dry
	for _, n := range removed.Unavailable {
		c.Alert("the records and bytes of %s/%d are not counted, because it cannot be read", name, n)
	}
	letters, err := o.lettersToDelete(ctx, c, cl)
	if err != nil {
		return err
	}
	if !dry && !o.yes {
		recount := func() (verb.Preview, error) {
			now, err := countRemoval(ctx, cl, name)
			if err == nil && len(now.Unavailable) <= len(removed.Unavailable) {
				removed = now
			}
			return removed.preview(&letters), err
		}
		const unlimited = "Records that arrive until you answer are removed too."
		if _, err := new(verb.Consent).AskCounted(c, name, removed.preview(&letters), unlimited, recount); err != nil {
			return err
		}
	}
	records := countedRecords(removed.Records, len(removed.Unavailable))
	if !dry {
		remove := cl.DeleteTopic
		if o.force {
			remove = cl.ForceDeleteTopic
		}
		if err := remove(ctx, name); err != nil {
			return err
		}
		notes, err := letters.Delete(ctx)
		if err != nil {
			return err
		}
		for _, note := range notes {
			c.Alert("%s", note)
		}
	}
	removed.Letters = letters.Waiting
	return c.Object(removed, func(w io.Writer) {
		verb := "removed"
		if dry {
			verb = "would remove"
		}
		fmt.Fprintf(w, "%s %s: %s, %s, %s\n", verb, name, cli.Plural(removed.Partitions, "partition"), records, cli.HumanSize(int64(removed.Bytes)))
		if dry && letters.Summary != "" {
			fmt.Fprintf(w, "would also remove %s\n", letters.Summary)
		}
	})
}

// removal is the result or preview of topics rm.
type removal struct {
	Topic      string `json:"topic"`
	Partitions int    `json:"partitions"`
	Records    uint64 `json:"records"`
	Bytes      uint64 `json:"bytes"`
	DryRun     bool   `json:"dry_run"`
	Letters    uint64 `json:"dead_letters,omitzero"` // the waiting ones

	Unavailable []uint32 `json:"unavailable_partitions,omitempty"` // not counted in Records and Bytes
}

// preview is the question of topics rm.
func (r *removal) preview(letters *jobs.TopicLetters) verb.Preview {
	text := fmt.Sprintf("This permanently removes %s with %s and %s (%s).", r.Topic, cli.Plural(r.Partitions, "partition"),
		countedRecords(r.Records, len(r.Unavailable)), cli.HumanSize(int64(r.Bytes)))
	if letters.Summary != "" {
		text += fmt.Sprintf("\nIt also removes %s.", letters.Summary)
	}
	return verb.Preview{Text: text, Messages: r.Records}
}

// countRemoval counts the records and bytes that deleting a topic would remove, and lists the partitions that cannot be
// counted.
func countRemoval(ctx context.Context, cl *client.Client, name string) (removal, error) {
	info, err := cl.DescribeTopic(ctx, name)
	if err != nil {
		return removal{}, err
	}
	r := removal{Topic: name, Partitions: len(info.Partitions)}
	for _, p := range topicFactsOf(info).Partitions {
		if p.unreadable() {
			r.Unavailable = append(r.Unavailable, uint32(p.Partition))
		}
		r.Records += p.Records
		r.Bytes += p.Bytes
	}
	return r, nil
}

// countedRecords is a number of records in words, for a count that may lack some partitions.
func countedRecords(n uint64, uncounted int) string {
	text := display.AtMost(n, cli.Plural(int(n), "record")) // it counts offsets, also of aborted and compacted messages
	if uncounted > 0 {
		text += " plus an unknown number in " + cli.Plural(uncounted, "partition")
	}
	return text
}
