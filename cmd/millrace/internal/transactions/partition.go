package transactions

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/api/opentxn"
	"github.com/millrace-mq/millrace/internal/message/txncall"
)

const stateInDoubt = "in_doubt"

// listTopic prints the open transactions of the partitions that answer.
func listTopic(ctx context.Context, c *cli.Call, cl *client.Client, topic string) error {
	info, err := cl.DescribeTopic(ctx, topic)
	if err != nil {
		return err
	}
	out := c.Rows("partition", "offset", "id", "state", "age_seconds", "producer_id")
	isInDoubt := opentxn.DoubtsIn(ctx, cl, topic)
	var failed []error
	for n := range uint32(len(info.Partitions)) {
		list, err := txncall.OpenIn(ctx, cl, txncall.Partition{Topic: topic, Number: n})
		if err != nil {
			failed = append(failed, fmt.Errorf("partition %d: %w", n, err))
		}
		for _, t := range list {
			var offset any // an empty cell if it has no message here
			if t.First != txncall.NoMessage {
				offset = t.First
			}
			inDoubt, err := isInDoubt(t.Producer)
			if err != nil {
				return errors.Join(err, out.Flush())
			}
			state := "open"
			if inDoubt {
				state = stateInDoubt
			}
			out.Add(n, offset, t.ID, state, secondsSince(time.Unix(0, t.Began), c.Now()), fmt.Sprintf("%016x", t.Producer.ID))
		}
	}
	return errors.Join(append(failed, out.Flush())...)
}
