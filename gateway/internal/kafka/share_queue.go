package kafka

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics.

// createShareQueue creates a group's queue from its configs. A queue that exists keeps its settings.
func (b *broker) createShareQueue(ctx context.Context, group, topic string, configs groupValues) error {
	from, err := parseOffsetReset(configs.text(shareResetConfig), time.Now())
	if err != nil {
		return refuse(kerr.InvalidConfig, "%s: %v", shareResetConfig, err)
	}
	_, err = b.createShareQueueAt(ctx, group, topic, configs, from)
	return err
}

// createShareQueueAt creates the queue that holds a share group's state in a topic, starting at the position from, with
// the settings that the group's configs give. If the queue exists, it is left as it is and created is false.
func (b *broker) createShareQueueAt(ctx context.Context, group, topic string, configs groupValues, from protocol.Position) (created bool, err error) {
	// Kafka delivers a released message again at once. The broker adds the dead-letter topic when a member joins.
	settings := append(configs.settings(), protocol.Setting{ID: protocol.SettingBackoffMin}, protocol.Setting{ID: protocol.SettingBackoffMax})
	spec := protocol.SubscriptionSpec{Name: group, From: from, Settings: settings, DeadLetter: protocol.NoDeadLetter}
	err = b.ask(ctx, protocol.OpSubscriptionCreate, 0, topic, &spec, nil)
	if errors.Is(err, protocol.Exists) {
		return false, nil
	}
	return err == nil, err
}

// alterShareQueues changes some settings of a group's queues.
func (b *broker) alterShareQueues(ctx context.Context, group string, topics []string, settings protocol.SubscriptionSettings) error {
	for _, topic := range topics {
		spec := protocol.SubscriptionSpec{Name: group, Settings: settings}
		if err := b.ask(ctx, protocol.OpSubscriptionCreate, protocol.SubscriptionAlter, topic, &spec, nil); err != nil {
			return err
		}
	}
	return nil
}

// showShareQueue describes a group's queue with all of its partitions, in order.
func (b *broker) showShareQueue(ctx context.Context, group, topic string) (protocol.SubscriptionInfo, error) {
	var partitions []protocol.SubscriptionPartition
	for {
		var page protocol.SubscriptionInfo
		next := protocol.SubscriptionName{Name: group, Partition: uint32(len(partitions))}
		if err := b.ask(ctx, protocol.OpSubscriptionShow, 0, topic, &next, &page); err != nil {
			return page, err
		}
		for _, p := range page.Partitions {
			// Callers index the result by partition, so a gap is an error.
			if int(p.Partition) != len(partitions) {
				return page, refuse(kerr.KafkaStorageError, "partition %d of topic %s is unavailable", len(partitions), topic)
			}
			partitions = append(partitions, p)
		}
		if !page.More || len(page.Partitions) == 0 {
			page.Partitions = partitions
			return page, nil
		}
	}
}

// idleShareQueue describes a share group's queue before it is reset or deleted, and returns NON_EMPTY_GROUP if the
// queue has consumers. An empty list of members is not enough to know that: it lacks workers that use millrace's own
// clients, and members that have not reached a new coordinator yet.
func (b *broker) idleShareQueue(ctx context.Context, group, topic string) (protocol.SubscriptionInfo, error) {
	info, err := b.showShareQueue(ctx, group, topic)
	if err == nil && info.Consumers > 0 {
		err = refuse(kerr.NonEmptyGroup, "queue %s of topic %s has consumers that are connected or hold messages", group, topic)
	}
	return info, err
}
