package verb

import (
	"context"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

// ConfirmRemovingChange asks before a change of settings that removes messages, which the caller has just described. The
// answer is the name of the queue, or of the topic if queue is empty. The change must be made with the returned context,
// so that it cannot reach a namesake that was created during the prompt.
func ConfirmRemovingChange(ctx context.Context, c *cli.Call, cl *client.Client, agree *Consent, topic, queue string) (context.Context, error) {
	op, name := protocol.OpTopicAlter, topic
	if queue != "" {
		op, name = protocol.OpSubscriptionCreate, queue
	}
	ctx, err := BindToPrompt(ctx, cl, agree.Dry, op, topic, queue)
	if err != nil {
		return ctx, err
	}
	_, err = agree.Ask(c, name, "This cannot be undone.")
	return ctx, err
}
