package broker

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// describe returns a queue's counts and consumers, summed over all partitions. The details of up to parts partitions
// are included; callers that need only the totals pass 0. subs.mu is held.
func (t *Topic) describe(s *subscription, parts int) protocol.SubscriptionInfo {
	info := protocol.SubscriptionInfo{Generation: s.generation, Created: s.created, Spec: t.specInForce(s)}
	seen := make(map[uint64]int) // a consumer has its number in every partition that it shares
	for _, p := range t.Partitions() {
		part, ok := p.QueueInfo(s.generation, seen)
		if !ok {
			continue
		}
		info.Consumers = uint32(len(seen))
		info.Counts.Add(part.Counts)
		if len(info.Partitions) < parts {
			info.Partitions = append(info.Partitions, part)
		} else if parts > 0 {
			info.More = true
		}
	}
	return info
}

// specInForce returns the definition of a queue as clients see it. mu is held.
func (t *Topic) specInForce(s *subscription) protocol.SubscriptionSpec {
	return settingrules.InForce(t.labelTable()[s.labelKey()][settingrules.ShareGroup], s.spec)
}

// awaitExactCounts waits until a new queue has read the topic's older messages, because its counts are estimates until
// then. It reports whether the queue was still reading. mu is not held.
func (t *Topic) awaitExactCounts(ctx context.Context, name string) (wasReading bool) {
	for _, p := range t.Partitions() {
		found, err := p.AwaitNewQueue(ctx, name)
		wasReading = wasReading || found
		if err != nil { // until it has finished, all its messages count as ready
			break
		}
	}
	return wasReading
}

// Subscriptions lists the topic's subscriptions by name, one page.
func (t *Topic) Subscriptions(m *protocol.SubscriptionList, shown func(name string) bool) (reply protocol.SubscriptionListReply) {
	t.subs.mu.Lock()
	defer t.subs.mu.Unlock()
	var names []string
	for name := range t.subs.byName {
		if name > m.After && (shown == nil || shown(name)) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	limit := int(m.Limit)
	if limit == 0 || limit > protocol.MaxListSubscriptions {
		limit = protocol.MaxListSubscriptions
	}
	for i, name := range names {
		if i == limit || !reply.AddIfFits(t.describe(t.subs.byName[name], 0)) {
			reply.More = true
			break
		}
	}
	return reply
}

// Subscription describes one subscription and its partitions, starting at the given one.
//
// Errors: protocol.UnknownSubscription.
func (t *Topic) Subscription(m *protocol.SubscriptionName) (info protocol.SubscriptionInfo, err error) {
	t.awaitExactCounts(context.Background(), m.Name)
	err = t.withSubscription(m.Name, func() error { return t.syncIfMissing(context.Background(), m.Name) }, func(s *subscription) error {
		info = t.describe(s, protocol.MaxPartitions)
		return nil
	})
	if err != nil {
		return info, err
	}
	list := info.Partitions
	for len(list) > 0 && list[0].Partition < m.Partition {
		list = list[1:]
	}
	info.More = len(list) > protocol.MaxSubscriptionPartitions
	info.Partitions = list[:min(len(list), protocol.MaxSubscriptionPartitions)]
	return info, nil
}

// HasQueues reports whether the topic exists and has a queue. It takes no lock.
func (b *Broker) HasQueues(topic string) bool {
	t, ok := b.topics.get(topic)
	if !ok {
		return false
	}
	for range t.subs.byGen.Range {
		return true
	}
	return false
}
