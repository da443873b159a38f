package main

import (
	"context"
	"crypto/rand"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/client"
)

// streamer is a driver for a server with consumer groups and compacted topics.
type streamer interface {
	// member runs the only member of a new group until ctx ends. It calls handle with the values that it has at once.
	member(ctx context.Context, topic string, handle func(values [][]byte) error) error
	// loadTable reads a topic of n messages into memory, and returns the number of its keys.
	loadTable(ctx context.Context, topic string, n int) (keys int, err error)
}

func (m native) member(ctx context.Context, topic string, handle func([][]byte) error) error {
	return m.with(ctx, func(c *client.Client) error {
		g, err := c.JoinGroup(rand.Text(), []string{topic})
		if err != nil {
			return err
		}
		working, stop := context.WithCancel(ctx)
		defer stop()
		var failed firstError
		var values [][]byte
		failed.set(g.Work(working, func(_ context.Context, records []*client.Record) error {
			values = values[:0]
			for _, r := range records {
				values = append(values, r.Value)
			}
			err := handle(values)
			if err != nil { // Work would repeat the call
				failed.set(err)
				stop()
			}
			return err
		}))
		return failed.get()
	})
}

func (m native) loadTable(ctx context.Context, topic string, _ int) (keys int, err error) {
	err = m.with(ctx, func(c *client.Client) error {
		table, err := c.Table(ctx, topic)
		if err != nil {
			return err
		}
		defer table.Close()
		keys = table.Len()
		return nil
	})
	return keys, err
}

// member has franz-go's default, which commits every 5 s.
func (f franz) member(ctx context.Context, topic string, handle func([][]byte) error) error {
	c, err := f.open(kgo.ConsumerGroup(rand.Text()), kgo.ConsumeTopics(topic))
	if err != nil {
		return err
	}
	defer c.Close()
	var values [][]byte
	for {
		fetches := c.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err := fetches.Err(); err != nil {
			return err
		}
		values = values[:0]
		fetches.EachRecord(func(r *kgo.Record) { values = append(values, r.Value) })
		if len(values) == 0 {
			continue
		}
		if err := handle(values); err != nil {
			return err
		}
	}
}

// loadTable keeps franz-go's buffers instead of copying the values.
func (f franz) loadTable(ctx context.Context, topic string, n int) (int, error) {
	table := map[string][]byte{}
	err := f.readRecords(ctx, topic, n, func(r *kgo.Record) { table[string(r.Key)] = r.Value })
	return len(table), err
}
