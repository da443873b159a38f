package broker

import (
	"context"

	"github.com/millrace-mq/millrace/broker/partition/cron"
)

// PublishCron publishes the occurrences of recurring schedules that Tick has fired, and reports whether there were
// any that could be published. The broker does this by itself.
func (b *Broker) PublishCron(ctx context.Context) (published bool) { return b.rt.Cron.Publish(ctx) }

// AppendOccurrences publishes the messages that a recurring schedule has produced to partition n of the topic, which
// another node may lead.
func (t topicHooks) AppendOccurrences(ctx context.Context, n uint32, frames []byte) error {
	_, err := t.broker.catalog.call(ctx, t.Topic, n, &leaderRequest{Op: opAppendOccurrences, Partitions: int(n) + 1, frames: frames})
	return err
}

// cronCounts returns, for the statistics, how many recurring schedules this node runs and how many of them cannot
// publish. All schedules of a topic are stored in one of its partitions.
func (b *Broker) cronCounts() (schedules, blocked uint64) {
	for _, t := range b.Topics() {
		if parts := t.Partitions(); len(parts) > 0 {
			s, n := parts[cron.Partition].Cron().Counts()
			schedules, blocked = schedules+s, blocked+n
		}
	}
	return schedules, blocked
}
