package kafka

import (
	"context"
	"sync"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// refreshCursors compares the cursors of a Fetch with their partitions, so that the response reflects every change that
// was acknowledged before the request (decision 238). It stops a cursor that it cannot confirm. The new subscription then
// reads the messages again, or reports the error.
func (c *conn) refreshCursors(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	var topics []string
	topicOf := make([]int, len(cursors))
	for i, cur := range cursors {
		if i == 0 || cur.name.topic != cursors[i-1].name.topic {
			topics = append(topics, cur.name.topic)
		}
		topicOf[i] = len(topics) - 1
	}
	ids := make([]uint64, len(topics))
	var asking sync.WaitGroup
	asking.Go(func() {
		native.InParallel(len(topics), 1, func(i int) { ids[i] = c.broker.localTopicID(ctx, topics[i]) })
	})
	valid := refreshOffsets(ctx, cursors)
	asking.Wait()
	for i, cur := range cursors {
		if id := ids[topicOf[i]]; !valid[i] || id != cur.topicID {
			c.consumer.stop(cur)
			cur.topicID = id
		}
	}
}

// refreshOffsets reads the start and the end of each cursor's partition, and reports whether its subscription can continue.
func refreshOffsets(ctx context.Context, cursors []*cursor) []bool {
	partitions := make([]*native.Partition, len(cursors))
	for i, cur := range cursors {
		if !leaderless(cur.err) {
			partitions[i] = cur.partition
		}
	}
	valid := native.Refresh(ctx, partitions...)
	for i, cur := range cursors {
		if valid[i] {
			cur.end, valid[i] = max(cur.end, cur.partition.End), cur.next >= cur.partition.Start
		}
	}
	return valid
}

// localTopicID returns the ID that the node knows for a topic, or 0 after an error. Unlike topicID it needs no quorum.
func (b *broker) localTopicID(ctx context.Context, topic string) uint64 {
	if checkTopic(topic) != nil {
		return 0
	}
	if !b.clustered() {
		id, _ := b.topicID(ctx, topic) // OPEN reports the error
		return id
	}
	var routes clusterinfo.Routes
	if b.ask(ctx, protocol.OpRoutes, 0, topic, nil, &routes) != nil {
		return 0
	}
	return routes.Topic
}
