package queues

import (
	"context"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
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
	Batches      uint64 `json:"batches,omitzero"`              // only in a dry run
	Uncounted    int    `json:"uncounted_partitions,omitzero"` // only in a dry run
}

// purge discards a queue's unsettled messages after confirmation.
func purge(ctx context.Context, c *cli.Call, cl *client.Client, agree *verb.Consent) error {
	topic, name := c.Args[0], c.Args[1]
	preview, err := manage.PreviewPurge(ctx, cl, topic, name)
	if err != nil {
		return verb.AdviseSubscription(topic, name, err)
	}
	ok, err := agree.Ask(c, name, withWarnings(preview.Summary, preview.Warnings))
	if err != nil {
		return err
	}
	facts := purgeFacts{topic, name, preview.Jobs(), agree.Dry, preview.Held,
		preview.Unexamined, preview.Batches, preview.Uncounted}
	warnings := preview.Warnings
	if ok {
		purged, err := cl.PurgeSubscription(ctx, topic, name)
		if err != nil {
			return err
		}
		held, _ := manage.PinnedByTransactions(ctx, raw.Of(cl), topic, name) // an error would hide the purge
		facts, warnings = purgeFacts{Topic: topic, Subscription: name, Purged: purged, Held: held.Messages}, nil
		if held.Messages > 0 {
			warnings = append(warnings, manage.NotPurged(held))
		}
	}
	return c.Object(facts, func(w io.Writer) {
		result := fmt.Sprintf("%s %s from %s of %s",
			agree.Verb("purged", "would purge"), cli.Plural(int(facts.Purged), "message"), name, topic)
		fmt.Fprintln(w, withWarnings(result, warnings))
	})
}
