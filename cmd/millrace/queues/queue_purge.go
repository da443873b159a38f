package queues

import (
	"context"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// Purge is the command queues purge.
var Purge = cli.Command{
	Name:    "subs purge",
	Args:    "TOPIC QUEUE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Discard a queue's unsettled messages",
	Help: "Ready, leased and retrying messages count as purged and get no dead letter. They stay in the topic and in " +
		"other queues. A worker's later ack gets LEASE_LOST.\n" +
		"Delayed messages that are not due yet are kept. So are messages behind an open transaction, and those that arrive after the command has started.\n" +
		"A batch whose parts are purged is cancelled, so its callback does not run.\n" +
		"Asks for the queue's name on standard input, unless --yes is given. --dry-run shows what would be purged.",
	Prepare:  `millrace topics create emails; millrace queues create emails mailer`,
	Examples: `millrace queues purge emails mailer --yes # workers continue with new messages`,
	Setup:    withConsent("purged", protocol.OpSubscriptionPurge, purge),
}

// purgeFacts is the result or preview of queues purge.
type purgeFacts struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Purged       uint64 `json:"purged"`
	DryRun       bool   `json:"dry_run"`
	Held         uint64 `json:"behind_transaction,omitzero"`
	Unexamined   uint64 `json:"unexamined,omitzero"`
}

// purge discards a queue's unsettled messages after confirmation. info is what the queue contains, for the prompt and
// for a dry run.
func purge(ctx context.Context, c *cli.Call, cl *client.Client, agree *verb.Consent, info queueContent) error {
	topic, name := c.Args[0], c.Args[1]
	n := info.Counts
	facts := purgeFacts{topic, name, n.Ready + n.Leased + n.Retrying, agree.Dry, info.held.Messages, info.unexamined}
	kept := ""
	if info.held.Messages > 0 {
		kept = fmt.Sprintf("\nNot purged: %s.", info.held)
	}
	warning := info.filterWarning()
	ok, err := agree.Ask(c, name, fmt.Sprintf("This discards %s of the queue %s of %s (%d ready, %d leased, %d retrying).",
		cli.Plural(int(facts.Purged), "unsettled message"), name, topic, n.Ready, n.Leased, n.Retrying)+warning+kept)
	if err != nil {
		return err
	}
	if ok {
		if facts.Purged, err = cl.PurgeSubscription(ctx, topic, name); err != nil {
			return err
		}
		facts.Unexamined = 0 // a purge examines them first
	}
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s %s from %s of %s%s\n", agree.Verb("purged", "would purge"), cli.Plural(int(facts.Purged), "message"), name, topic, kept)
		if agree.Dry && warning != "" {
			fmt.Fprintln(w, warning)
		}
	})
}
