package transactions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
)

// openIn returns the transactions that are open in a partition, ordered by their first messages.
func openIn(ctx context.Context, cl *client.Client, p txncall.Partition) (list []txncall.ProducerState, err error) {
	for from := uint64(0); ; {
		var page txncall.Producers
		if err := cl.Ask(ctx, protocol.OpProducerList, p.Topic, &txncall.ListProducers{Partition: p.Number, From: from, OpenOnly: true}, &page); err != nil {
			return nil, err
		}
		list = append(list, page.Items...)
		if from = page.Next; from == 0 {
			break
		}
	}
	slices.SortStableFunc(list, func(a, b txncall.ProducerState) int { return cmp.Compare(a.First, b.First) })
	return list, nil
}

// listTopic prints the open transactions of the partitions that answer.
func listTopic(ctx context.Context, c *cli.Call, cl *client.Client, topic string) error {
	info, err := cl.DescribeTopic(ctx, topic)
	if err != nil {
		return err
	}
	out := c.Rows("partition", "offset", "id", "state", "age_seconds", "producer_id")
	var failed []error
	for n := range uint32(len(info.Partitions)) {
		list, err := openIn(ctx, cl, txncall.Partition{Topic: topic, Number: n})
		if err != nil {
			failed = append(failed, fmt.Errorf("partition %d: %w", n, err))
		}
		for _, t := range list {
			var offset any // an empty cell if it has no message here
			if t.First != txncall.NoMessage {
				offset = t.First
			}
			state := "open"
			if txnstate.InDoubt(t.Producer.Epoch) {
				state = "in_doubt"
			}
			out.Add(n, offset, t.ID, state, secondsSince(time.Unix(0, t.Began), c.Now()), fmt.Sprintf("%016x", t.Producer.ID))
		}
	}
	return errors.Join(append(failed, out.Flush())...)
}
