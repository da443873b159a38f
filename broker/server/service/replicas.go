package service

import (
	"slices"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// TOPIC_REPLICAS describes the topic in its key or, without a key, a page of the topics that the user may describe.
var _ = serve(protocol.OpTopicReplicas, func(c *call, m *protocol.TopicList) (Reply, error) {
	describe, page := c.replicaDescriber(), &adminwire.ReplicaPage{}
	if c.key != "" {
		t, err := c.topic()
		if err != nil {
			return nil, err
		}
		page.Topics = append(page.Topics, describe(t))
		return page, nil
	}
	size := 0
	page.More = c.listTopics(m, func(t *broker.Topic) bool {
		described := describe(t)
		size += described.Size()
		if size > listBytes {
			return false
		}
		page.Topics = append(page.Topics, described)
		return true
	})
	return page, nil
})

// replicaDescriber returns a function that counts the replicas of a topic's partitions. It asks the cluster only once,
// however many topics are then described. A standalone broker has one replica of each.
func (c *call) replicaDescriber() func(*broker.Topic) adminwire.TopicReplicas {
	count := func(t *broker.Topic) []adminwire.ReplicaCount {
		return slices.Repeat([]adminwire.ReplicaCount{{Replicas: 1, Up: 1, InSync: 1}}, len(t.Partitions()))
	}
	if c.Cluster != nil {
		byName := c.Cluster.CountReplicas(c.ctx)
		count = func(t *broker.Topic) []adminwire.ReplicaCount { return byName(t.Name()) }
	}
	return func(t *broker.Topic) adminwire.TopicReplicas {
		partitions := count(t)
		for i := range partitions { // a replica for which there is no node is missing
			partitions[i].Replicas = max(partitions[i].Replicas, uint8(t.Settings().Replicas))
		}
		return adminwire.TopicReplicas{Name: t.Name(), ID: t.ID(), Partitions: partitions}
	}
}
