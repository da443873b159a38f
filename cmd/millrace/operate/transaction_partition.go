package operate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol/txn"
)

const stateInDoubt = "in_doubt"

// listTopic prints the transactions that are open in each partition of a topic, with the offset of their first message,
// at which readers wait. Partitions that are unavailable or fail are skipped, and reported as an error at the end.
func listTopic(ctx context.Context, c *cli.Call, cl *client.Client, topic string) error {
	view, err := manage.AvailabilityOf(ctx, cl, topic)
	if err != nil {
		return err
	}
	list, err := manage.ListTransactions(ctx, cl, view, topic, nil)
	if err != nil {
		return err
	}
	out := c.Rows("partition", "offset", "id", "state", "age_seconds", "producer_id")
	failed := verb.Omitted(view)
	for _, p := range list {
		if p.Err != nil {
			failed = errors.Join(failed, fmt.Errorf("partition %d: %w", p.Number, p.Err))
			continue
		}
		for _, t := range p.Open {
			var offset any // an empty cell if it has no message here
			if t.First != txn.NoMessage {
				offset = t.First
			}
			state := "open"
			if t.InDoubt {
				state = stateInDoubt
			}
			out.Add(p.Number, offset, t.ID, state, secondsSince(time.Unix(0, t.Began), c.Now()), fmt.Sprintf("%016x", t.Producer.ID))
		}
	}
	return errors.Join(failed, out.Flush())
}
