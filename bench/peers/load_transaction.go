package main

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// transacting commits each step of a producer as a Kafka transaction. Its workload must be transactional. Counting the
// messages reads them all, so each turn has its own topic.
var transacting = &load{connect: (*contender).connectProducers, turn: (*contender).writeAndRead, waits: true, topicPerTurn: true}

// transactionalID is that of a topic's producer.
func transactionalID(topic string, producer int) kgo.Opt {
	return kgo.TransactionalID(fmt.Sprint(topic, "-", producer))
}

// inTransactions makes a producer begin a transaction with its first message, and commit it when it is flushed.
func inTransactions(p *producer, c *kgo.Client) {
	send, open := p.send, false
	p.send = func(ctx context.Context, key, value []byte) {
		if !open {
			open = true
			p.failed.set(c.BeginTransaction())
		}
		send(ctx, key, value)
	}
	p.wait = func(ctx context.Context) error {
		if err := c.Flush(ctx); err != nil || !open {
			return err
		}
		open = false
		return c.EndTransaction(ctx, kgo.TryCommit)
	}
}

// countCommitted reads a topic up to the ends of its partitions that are not empty. The ends alone give no count, because
// Kafka's markers take offsets too.
func (f franz) countCommitted(ctx context.Context, topic string, ends map[int32]int64) (n int, err error) {
	c, err := f.open(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	if err != nil {
		return 0, err
	}
	defer func() { go c.Close() }() // see read
	for len(ends) > 0 {
		fetches := c.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return 0, err
		}
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				n++
			}
			if r.Offset+1 >= ends[r.Partition] {
				delete(ends, r.Partition)
			}
		})
	}
	return n, nil
}
