package broker

import (
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/schemawire"
)

// These methods return the refusal that a limit would give to the last of some planned requests. They change nothing.

// ForeseeTopics checks the limit on topics.
func (b *Broker) ForeseeTopics(m *rpc.Rehearsal) error {
	return b.checkTopicLimit(int(m.Total.Topics), forClients)
}

// ForeseePartitions checks the limit on partitions.
func (b *Broker) ForeseePartitions(m *rpc.Rehearsal) error {
	return b.checkPartitionLimit(int(b.counts.partitions.Load())+int(m.Total.Partitions), forClients)
}

// ForeseeMemory checks the memory budget for a topic's new partitions or queues.
func (b *Broker) ForeseeMemory(topic string, kind budget.Kind, m *rpc.Rehearsal) error {
	bytes := func(g rpc.Growth) int64 {
		return int64(g.Partitions)*partition.PartitionMemory + int64(g.Queues)*partition.QueueMemory
	}
	var elsewhere int64
	// In a cluster, the other topics may be placed on other nodes.
	if !b.catalog.replicated() {
		elsewhere = max(0, bytes(m.Total)-bytes(m.InTopic))
	}
	id := uint64(budget.NoTopic)
	if t, exists := b.topics.get(topic); exists {
		id = t.id
	}
	return b.rt.Memory.Foresee(id, topic, kind, bytes(m.InTopic), elsewhere)
}

// ForeseeTTL checks a change of a topic's ttl against its queues, except those that it skips.
func (b *Broker) ForeseeTTL(topic string, changes protocol.TopicSettings, skips func(queue string) bool) error {
	ttl, setsTTL := changes.Get(protocol.SettingTTL)
	t, exists := b.topics.get(topic)
	if !setsTTL || !exists || t.outdates(changes) {
		return nil
	}
	return t.checkQueuesAllow(catalog.Millis(ttl), skips)
}

// ForeseeSchemas checks the limit on the size of a cluster's schemas. A standalone broker has none.
func (b *Broker) ForeseeSchemas(m *rpc.Rehearsal) error {
	if !b.catalog.replicated() {
		return nil
	}
	total := int(m.Total.SchemaBytes)
	for _, t := range b.topics.inOrder() {
		total += t.schemas().Size()
	}
	return schemawire.CheckClusterBytes(total)
}
