package kafka

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// offsetsTimeout is how long a Fetch waits for all leaders of a topic before it asks about each partition separately.
const offsetsTimeout = time.Second

// refreshCursors compares the cursors of a Fetch with their partitions, so that the response reflects every change that
// was acknowledged before the request (decision 238). It stops a cursor that it cannot confirm. The new subscription then
// reads the messages again, or reports the error.
func (c *conn) refreshCursors(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	var byTopic [][]*cursor
	first := 0
	for i, cur := range cursors {
		if i+1 == len(cursors) || cursors[i+1].name.topic != cur.name.topic {
			byTopic, first = append(byTopic, cursors[first:i+1]), i+1
		}
	}
	native.InParallel(len(byTopic), 1, func(i int) { c.broker.refreshTopic(ctx, byTopic[i]) })
	for _, cur := range cursors {
		if !cur.current {
			c.consumer.stop(cur)
		}
	}
}

// refreshTopic decides which cursors of one topic are current.
func (b *broker) refreshTopic(ctx context.Context, cursors []*cursor) {
	var id uint64
	var asking sync.WaitGroup
	asking.Go(func() { id = b.localTopicID(ctx, cursors[0].name.topic) })
	running := make([]*cursor, 0, len(cursors))
	for _, cur := range cursors {
		cur.current = false
		if cur.sub != nil && !leaderless(cur.err) {
			running = append(running, cur)
		}
	}
	if len(running) > 0 && !b.refreshTogether(ctx, running) {
		refreshSeparately(ctx, running)
	}
	asking.Wait()
	for _, cur := range cursors {
		cur.current, cur.topicID = cur.current && cur.topicID == id, id
	}
}

// refreshTogether reads the offsets of one topic's partitions with one request, and reports whether it could.
func (b *broker) refreshTogether(ctx context.Context, cursors []*cursor) bool {
	if b.offsetsRefused.Load() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, offsetsTimeout)
	defer cancel()
	request := protocol.Offsets{Items: make([]protocol.OffsetsItem, len(cursors))}
	for i, cur := range cursors {
		request.Items[i] = protocol.OffsetsItem{Partition: uint32(cur.name.partition), Position: protocol.End}
	}
	var flags uint16
	if b.clustered() {
		flags = protocol.OffsetsUnconfirmed
	}
	var reply protocol.OffsetsReply
	err := b.ask(ctx, protocol.OpOffsets, flags, cursors[0].name.topic, &request, &reply)
	if errors.Is(err, protocol.Unsupported) || errors.Is(err, protocol.Denied) {
		b.offsetsRefused.Store(true)
	}
	if err != nil || len(reply.Items) != len(cursors) {
		return false
	}
	for i, at := range reply.Items {
		if at.Status == protocol.OK {
			cursors[i].confirm(at.Start, at.End)
		}
	}
	return true
}

// refreshSeparately reads the offsets with one OPEN for each partition.
func refreshSeparately(ctx context.Context, cursors []*cursor) {
	partitions := make([]*native.Partition, len(cursors))
	for i, cur := range cursors {
		partitions[i] = cur.partition
	}
	for i, done := range native.Refresh(ctx, partitions...) {
		if done {
			cursors[i].confirm(partitions[i].Start, partitions[i].End)
		}
	}
}

// confirm takes the offsets that the partition has now.
func (cur *cursor) confirm(start, end uint64) {
	cur.start, cur.end, cur.current = start, max(cur.end, end), cur.next >= start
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
