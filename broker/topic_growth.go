package broker

import (
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
)

// LocalTopic returns a topic's ID and number of partitions as this node knows them, and a channel that is closed when
// it gains more. The result is zero for an unknown topic.
func (b *Broker) LocalTopic(name string) clusterapi.LocalTopic {
	t, ok := b.topics.get(name)
	if !ok {
		return clusterapi.LocalTopic{}
	}
	grown := t.grown.Load() // before the partitions are counted, so that no growth is missed
	for ; grown == nil; grown = t.grown.Load() {
		t.grown.CompareAndSwap(nil, new(make(chan struct{})))
	}
	return clusterapi.LocalTopic{ID: t.id, Partitions: uint32(len(t.Partitions())), Grown: *grown}
}

// Ends returns the visible end of each partition of a topic, or protocol.NoStop for one that is unavailable. In a
// cluster it returns nil, because only a confirmed leader knows an end.
func (b *Broker) Ends(name string) (ends []uint64) {
	t, ok := b.topics.get(name)
	if !ok || b.catalog.replicated() {
		return nil
	}
	for _, p := range t.Partitions() {
		end := uint64(protocol.NoStop)
		if log, err := p.PartLog().Ready(); err == nil {
			end = log.Visible().Offset
		}
		ends = append(ends, end)
	}
	return ends
}

// Growths counts how often an existing topic has got more partitions on this node.
func (b *Broker) Growths() uint64 { return b.counts.growths.Load() }

// announceGrowth wakes whoever waits for the topic to gain partitions. It is called after they were published.
func (t *Topic) announceGrowth() {
	t.broker.counts.growths.Add(1)
	if grown := t.grown.Swap(nil); grown != nil {
		close(*grown)
	}
}
