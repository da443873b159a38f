package kafka_test

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

func TestCostsThroughKafka(t *testing.T) {
	lacks := map[behavior.Feature]string{
		behavior.Queues:     "the driver has no share group",
		behavior.Purging:    "Kafka has no such request",
		behavior.Statuses:   "Kafka has no such request",
		behavior.Redriving:  "Kafka has no such request",
		behavior.Cancelling: "Kafka has no such request",
	}
	in := behavior.Interface{Driver: franzDriver{}, Lacks: lacks}
	behavior.Measure(t, behavior.Subject{Name: "kafka", Speak: behavior.Kafka, Interface: in})
}

// franzDriver has only what the measured operations need. The nil Driver stands for the rest.
type franzDriver struct{ behavior.Driver }

func withFranz(e behavior.Endpoint, use func(*kgo.Client) error, options ...kgo.Opt) error {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(e.Addrs...))...)
	if err != nil {
		return err
	}
	defer c.Close()
	return use(c)
}

func behaviorRecord(r *kgo.Record) behavior.Record {
	return behavior.Record{Partition: uint32(r.Partition), Offset: uint64(r.Offset), Value: string(r.Value)}
}

func (franzDriver) Publish(ctx context.Context, e behavior.Endpoint, m behavior.Message) (behavior.Receipt, error) {
	record := &kgo.Record{Topic: behavior.Topic, Key: []byte(m.Key), Value: []byte(m.Value)}
	err := withFranz(e, func(c *kgo.Client) error { return c.ProduceSync(ctx, record).FirstErr() })
	return behavior.Receipt{Partition: uint32(record.Partition), Offset: uint64(record.Offset)}, err
}

func (franzDriver) Follow(ctx context.Context, e behavior.Endpoint, deliver func(behavior.Record)) error {
	return withFranz(e, func(c *kgo.Client) error {
		for ctx.Err() == nil {
			fetches := c.PollFetches(ctx)
			if err := fetches.Err(); err != nil && !errors.Is(err, ctx.Err()) {
				return err
			}
			fetches.EachRecord(func(r *kgo.Record) { deliver(behaviorRecord(r)) })
		}
		return nil
	}, kgo.ConsumeTopics(behavior.Topic))
}

func (franzDriver) Resume(
	ctx context.Context, e behavior.Endpoint, _ string, n int,
) ([]behavior.Record, string, error) {
	var records []behavior.Record
	err := withFranz(e, func(c *kgo.Client) error {
		for len(records) < n {
			fetches := c.PollRecords(ctx, n-len(records))
			if err := fetches.Err(); err != nil {
				return err
			}
			fetches.EachRecord(func(r *kgo.Record) { records = append(records, behaviorRecord(r)) })
		}
		return c.CommitUncommittedOffsets(ctx)
	}, kgo.ConsumeTopics(behavior.Topic), kgo.ConsumerGroup("g"), kgo.DisableAutoCommit())
	return records, "", err
}
