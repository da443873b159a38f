package txncall

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// Asker is the method of client.Client that sends a request.
type Asker interface {
	Ask(ctx context.Context, op protocol.Opcode, key string, ask interface{ AppendTo([]byte) []byte }, answer interface{ Decode([]byte) error }) error
}

// OpenIn returns the transactions that are open in a partition, ordered by their first messages.
func OpenIn(ctx context.Context, cl Asker, p Partition) (list []ProducerState, err error) {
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
