package txn

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// OpenIn returns the transactions that are open in a partition, ordered by their first messages.
func OpenIn(ctx context.Context, cl rpc.Asker, p Partition) (list []ProducerState, err error) {
	for from := uint64(0); ; {
		var page Producers
		if err := cl.Ask(ctx, protocol.OpProducerList, p.Topic, &ListProducers{Partition: p.Number, From: from, OpenOnly: true}, &page); err != nil {
			return nil, err
		}
		list = append(list, page.Items...)
		if from = page.Next; from == 0 {
			break
		}
	}
	slices.SortStableFunc(list, func(a, b ProducerState) int { return cmp.Compare(a.First, b.First) })
	return list, nil
}
