package kafka_test

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

func TestCostsThroughKafka(t *testing.T) {
	lacks := map[behavior.Feature]string{
		behavior.Matching:   "a share group has no such setting",
		behavior.IDs:        "a record has no such field",
		behavior.Delays:     "a record has no such field",
		behavior.Purging:    "Kafka has no such request",
		behavior.Statuses:   "Kafka has no such request",
		behavior.Redriving:  "Kafka has no such request",
		behavior.Cancelling: "Kafka has no such request",
	}
	in := behavior.Interface{Driver: franzDriver{}, Lacks: lacks}
	behavior.Measure(t, behavior.Subject{Name: "kafka", Speak: behavior.Kafka, Interface: in,
		Batch: batchWithFranz, Atomic: atomicWithFranz, Consume: shareWithFranz,
		Lists: map[behavior.Feature]behavior.Lister{behavior.ListTopics: topicsWithFranz}})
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

// withKeptFranz is withFranz for a client that serves all calls of its kind.
func withKeptFranz(e behavior.Endpoint, kind string, use func(*kgo.Client) error, options ...kgo.Opt) error {
	open := func() (*kgo.Client, error) { return kgo.NewClient(append(options, kgo.SeedBrokers(e.Addrs...))...) }
	end := func(c *kgo.Client) error {
		c.Close()
		return nil
	}
	return behavior.Use(e, kind, open, end, use)
}

func franzRecordsOf(messages ...behavior.Message) (records []*kgo.Record) {
	for _, m := range messages {
		records = append(records, &kgo.Record{Topic: behavior.Topic, Key: []byte(m.Key), Value: []byte(m.Value)})
	}
	return records
}

func (franzDriver) Publish(ctx context.Context, e behavior.Endpoint, m behavior.Message) (behavior.Receipt, error) {
	record := franzRecordsOf(m)[0]
	err := withKeptFranz(e, "plain", func(c *kgo.Client) error { return c.ProduceSync(ctx, record).FirstErr() })
	return behavior.Receipt{Partition: uint32(record.Partition), Offset: uint64(record.Offset)}, err
}

func batchWithFranz(ctx context.Context, e behavior.Endpoint, messages []behavior.Message) error {
	return withKeptFranz(e, "plain", func(c *kgo.Client) error {
		return c.ProduceSync(ctx, franzRecordsOf(messages...)...).FirstErr()
	})
}

func atomicWithFranz(ctx context.Context, e behavior.Endpoint, messages []behavior.Message) error {
	return withKeptFranz(e, "transactional", func(c *kgo.Client) error {
		if err := c.BeginTransaction(); err != nil {
			return err
		}
		if err := c.ProduceSync(ctx, franzRecordsOf(messages...)...).FirstErr(); err != nil {
			return err
		}
		return c.EndTransaction(ctx, kgo.TryCommit)
	}, kgo.TransactionalID("costs"))
}

func shareWithFranz(ctx context.Context, e behavior.Endpoint, l behavior.Load) error {
	return withFranz(e, func(c *kgo.Client) error {
		for left := l.Deliveries; left > 0; {
			fetches := c.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			left -= fetches.NumRecords()
			fetches.EachRecord(func(r *kgo.Record) {
				if l.StepOf(string(r.Value), int(r.DeliveryCount())).Result == behavior.Fail {
					r.Ack(kgo.AckRelease)
				} else {
					r.Ack(kgo.AckAccept)
				}
			})
		}
		return c.FlushAcks(ctx)
	}, kgo.ConsumeTopics(behavior.Topic), kgo.ShareGroup(l.Queue))
}

func topicsWithFranz(ctx context.Context, e behavior.Endpoint, _ string) (n int, err error) {
	err = withKeptFranz(e, "plain", func(c *kgo.Client) error {
		metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, c)
		if err == nil {
			n = len(metadata.Topics)
		}
		return err
	})
	return n, err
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
