package manage

import (
	"context"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

// ListOpcode returns the request with which to list a topic's queues. If the topic has unavailable partitions, that is
// the variant that leaves them out of the counts instead of waiting, and the view records them as skipped.
func (v *Availability) ListOpcode(topic string) protocol.Opcode {
	if v.SkipAll(topic) {
		return protocol.OpSubscriptionListPartial
	}
	return protocol.OpSubscriptionList
}

// Subscriptions lists a topic's queues as Client.Subscriptions does, with counts from the available partitions only.
func (v *Availability) Subscriptions(ctx context.Context, cl *client.Client, topic string) iter.Seq2[protocol.SubscriptionInfo, error] {
	// SkipAll records the topic's unavailable partitions. If there are none, the usual request serves.
	if !v.SkipAll(topic) {
		return cl.Subscriptions(ctx, topic)
	}
	return func(yield func(protocol.SubscriptionInfo, error) bool) {
		for ask, more := (protocol.SubscriptionList{}), true; more; {
			var page protocol.SubscriptionListReply
			if err := raw.Of(cl).Ask(ctx, protocol.OpSubscriptionListPartial, topic, &ask, &page); err != nil {
				yield(protocol.SubscriptionInfo{}, err)
				return
			}
			previous := ask.After
			for _, s := range page.Items {
				if !yield(s, nil) {
					return
				}
				ask.After = s.Spec.Name
			}
			more = page.More && ask.After > previous
		}
	}
}

// DescribeSubscription describes a queue as Client.DescribeSubscription does, from the available partitions only.
func (v *Availability) DescribeSubscription(ctx context.Context, cl *client.Client, topic, name string) (info protocol.SubscriptionInfo, err error) {
	// SkipAll records the topic's unavailable partitions. If there are none, the usual request serves.
	if !v.SkipAll(topic) {
		return cl.DescribeSubscription(ctx, topic, name)
	}
	var partitions []protocol.SubscriptionPartition
	for ask, more := (protocol.SubscriptionName{Name: name}), true; more; {
		if err := raw.Of(cl).Ask(ctx, protocol.OpSubscriptionShowPartial, topic, &ask, &info); err != nil {
			return info, err
		}
		previous := ask.Partition
		for _, p := range info.Partitions {
			partitions, ask.Partition = append(partitions, p), p.Partition+1
		}
		more = info.More && ask.Partition > previous
	}
	info.Partitions = partitions
	return info, nil
}

// ScheduleStats sums up a topic's delayed messages as Client.ScheduleStats does, from the available partitions only.
func (v *Availability) ScheduleStats(ctx context.Context, cl *client.Client, topic string) (client.ScheduleStats, error) {
	// SkipAll records the topic's unavailable partitions. If there are none, the usual request serves.
	if !v.SkipAll(topic) {
		return cl.ScheduleStats(ctx, topic)
	}
	s := client.ScheduleStats{Bars: make([]uint64, len(protocol.ScheduleSpans)+1)}
	partitions, err := v.Available(ctx, cl, topic, nil)
	for _, n := range partitions {
		var page protocol.ScheduleListReply
		if err := raw.Of(cl).Ask(ctx, protocol.OpScheduleList, topic, &protocol.ScheduleList{Partition: n, Flags: protocol.ScheduleCountsOnly}, &page); err != nil {
			return s, err
		}
		s.Waiting, s.Bytes = s.Waiting+page.Waiting, s.Bytes+page.Bytes
		for i := range min(len(s.Bars), len(page.Bars)) {
			s.Bars[i] += page.Bars[i]
		}
		if next := time.Unix(0, int64(page.Next)); page.Next != 0 && (s.Next.IsZero() || next.Before(s.Next)) {
			s.Next = next
		}
	}
	return s, err
}
