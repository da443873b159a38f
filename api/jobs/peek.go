package jobs

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Peek selects unsettled messages of a queue.
type Peek struct {
	Topic, Queue string
	Partitions   []uint32
	State        string           // ready, leased or retrying; otherwise any
	From         protocol.Address // the first partition, and the first offset in it
	Most         int64            // 0 = all
}

// peekStates has the zero value, protocol.StateAny, for other names.
var peekStates = map[string]protocol.MessageState{"ready": protocol.StateReady, "leased": protocol.StateLeased, "retrying": protocol.StateRetrying}

// maxListBatch is how many listed messages are read together. Each read begins with a whole frame, which can have
// thousands.
const maxListBatch = 10 * protocol.MaxPeekItems

// Peeked is an unsettled message.
type Peeked struct {
	protocol.PeekItem
	Partition uint32
	Record    *client.Record // nil if the message is gone or damaged
	LastError string
}

// Each calls take for the selected messages in the partitions that view does not skip, until it returns an error. The
// record is valid during the call.
func (p Peek) Each(ctx context.Context, cl *client.Client, view *manage.Availability, take func(Peeked) error) error {
	left := cmp.Or(p.Most, math.MaxInt64)
	// Without a limit, the batch starts small and grows, so that a caller who stops early has not paid for many more.
	batch := int(min(cmp.Or(p.Most, protocol.MaxPeekItems), maxListBatch))
	for _, n := range p.Partitions {
		if left == 0 || n < p.From.Partition || view.Skip(p.Topic, n) {
			continue
		}
		var from uint64
		if n == p.From.Partition {
			from = p.From.Offset
		}
		// Collect the items, and read their records in batches.
		var items []protocol.PeekItem
		for item, err := range cl.Peek(ctx, p.Topic, n, p.Queue, peekStates[p.State], from) {
			if err != nil {
				return err
			}
			items = append(items, item)
			if left--; left == 0 {
				break
			}
			if len(items) == batch {
				if err := p.read(ctx, cl, n, items, take); err != nil {
					return err
				}
				items, batch = items[:0], min(2*batch, maxListBatch)
			}
		}
		if err := p.read(ctx, cl, n, items, take); err != nil {
			return err
		}
	}
	return nil
}

// read completes some listed messages of a partition and passes each to take. PEEK gives only their states, so their
// content is read from the topic, and their last errors are asked for separately.
func (p Peek) read(ctx context.Context, cl *client.Client, partition uint32, items []protocol.PeekItem, take func(Peeked) error) error {
	texts, err := lastErrors(ctx, cl, p.Topic, partition, p.Queue, items)
	if err != nil {
		return err
	}
	offsets := make([]uint64, len(items))
	for i := range items {
		offsets[i] = items[i].Offset
	}
	return ReadAt(ctx, cl, p.Topic, partition, offsets, func(i int, r *client.Record) error {
		return take(Peeked{items[i], partition, r, texts[offsets[i]]})
	})
}

// lastErrors returns, by offset, the last error of each listed message that has failed before. A message on its first
// lease has none, and is not asked about.
func lastErrors(ctx context.Context, cl *client.Client, topic string, partition uint32, queue string, peeked []protocol.PeekItem) (map[uint64]string, error) {
	var failed []uint64
	for _, it := range peeked {
		if it.Attempts > 1 || it.Attempts == 1 && it.State != protocol.StateLeased {
			failed = append(failed, it.Offset)
		}
	}
	texts := map[uint64]string{}
	for offsets := range slices.Chunk(failed, jobwire.MaxSelected) {
		items, err := ask(ctx, cl, protocol.OpMessageInspect, topic, &jobwire.Selection{Partition: partition, Name: queue, Offsets: offsets})
		if err != nil {
			return nil, err
		}
		for i, it := range items {
			texts[offsets[i]] = it.Error
		}
	}
	return texts, nil
}
