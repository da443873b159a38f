package kafka

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/protocol"
)

// offsetsPause is how long a connection asks about each partition separately after OFFSETS was too slow or unsupported.
const offsetsPause = 10 * time.Second

// refreshCursors compares the cursors of a Fetch with their partitions, so that the response reflects every change that
// was acknowledged before the request (docs/design/gateway.md#fetching). It stops a cursor that it cannot confirm. The
// new subscription then reads the messages again, or reports the error.
func (c *conn) refreshCursors(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	var byTopic [][]*cursor
	first := 0
	for i, cur := range cursors {
		cur.current = true
		if i+1 == len(cursors) || cursors[i+1].name.topic != cur.name.topic {
			byTopic, first = append(byTopic, cursors[first:i+1]), i+1
		}
	}
	// A standalone broker sends deliveries and offsets on one connection. If neither shows a message, the response is the
	// same for a topic and its successor, and the ID is not needed.
	withoutID := make([]bool, len(byTopic))
	native.InParallel(len(byTopic), 1, func(i int) {
		withoutID[i] = !c.broker.clustered() && caughtUp(byTopic[i]) && c.broker.refreshTogether(ctx, byTopic[i])
		if !withoutID[i] {
			c.broker.refreshTopic(ctx, byTopic[i])
		}
	})
	c.consumer.accept(c.consumer.inbox.Take())
	for i, topic := range byTopic {
		if withoutID[i] && !caughtUp(topic) {
			requireTopicID(topic, c.broker.localTopicID(ctx, topic[0].name.topic))
		}
	}
	for _, cur := range cursors {
		if !cur.current {
			c.consumer.stop(cur)
		}
	}
}

// caughtUp reports whether all the cursors are current, and wait at the ends of their partitions.
func caughtUp(cursors []*cursor) bool {
	return !slices.ContainsFunc(cursors, func(cur *cursor) bool {
		return !cur.current || cur.sub == nil || cur.err != nil || cur.queued > 0 || cur.next != cur.end
	})
}

// refreshTopic decides which cursors of one topic are current.
func (b *broker) refreshTopic(ctx context.Context, cursors []*cursor) {
	running := make([]*cursor, 0, len(cursors))
	for _, cur := range cursors {
		cur.current = cur.starting != nil
		if cur.sub != nil && !leaderless(cur.err) {
			running = append(running, cur)
		}
	}
	together, cancel := context.WithCancel(ctx)
	defer cancel()
	var asking sync.WaitGroup
	if len(running) > 0 {
		asking.Go(func() {
			if !b.refreshTogether(together, running) {
				b.refreshSeparately(ctx, running)
			}
		})
	}
	id := b.localTopicID(ctx, cursors[0].name.topic)
	// The time starts when the node has answered, so that a slow connection is not mistaken for a missing leader.
	defer time.AfterFunc(b.waitForLeaders(leaderWait), cancel).Stop()
	asking.Wait()
	requireTopicID(cursors, id)
}

// requireTopicID leaves only those cursors current that read the topic with the given ID.
func requireTopicID(cursors []*cursor, id uint64) {
	for _, cur := range cursors {
		cur.current, cur.topicID = cur.current && cur.topicID == id, id
	}
}

// refreshTogether reads the offsets of one topic's partitions with one request, and reports whether it could.
func (b *broker) refreshTogether(ctx context.Context, cursors []*cursor) bool {
	if b.offsetsDenied.Load() || time.Now().UnixNano() < b.offsetsRetry.Load() {
		return false
	}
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
	switch {
	case errors.Is(err, protocol.Denied):
		b.offsetsDenied.Store(true)
	case errors.Is(err, protocol.Unsupported), ctx.Err() != nil:
		b.offsetsRetry.Store(time.Now().Add(offsetsPause).UnixNano())
	}
	if err != nil || len(reply.Items) != len(cursors) {
		return false
	}
	for i, at := range reply.Items {
		cursors[i].current = false
		if at.Status == protocol.OK {
			cursors[i].confirm(at.Start, at.End)
		}
	}
	return true
}

// refreshSeparately reads the offsets with one OPEN for each partition.
func (b *broker) refreshSeparately(ctx context.Context, cursors []*cursor) {
	// The responses may follow a window of deliveries, and each takes time.
	ctx, cancel := context.WithTimeout(ctx, b.waitForLeaders(2*leaderWait+time.Duration(len(cursors))*time.Millisecond))
	defer cancel()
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

// confirm takes the offsets that the partition has now. An end that has moved back belongs to another log.
func (cur *cursor) confirm(start, end uint64) {
	cur.current = cur.next >= start && end >= cur.end
	cur.start, cur.end = start, end
}

// localTopicID returns the ID that the node knows for a topic, or 0 after an error. Unlike topicID it needs no quorum.
func (b *broker) localTopicID(ctx context.Context, topic string) uint64 {
	if checkTopic(topic) != nil {
		return 0
	}
	id, _ := b.topicIDAt(ctx, b.Conn, topic) // OPEN reports the error
	return id
}

// topicIDAt returns the ID that the node of a connection knows for a topic.
func (b *broker) topicIDAt(ctx context.Context, link *native.Conn, topic string) (uint64, error) {
	if !b.clustered() {
		return b.topicID(ctx, topic)
	}
	payload, err := link.Ask(ctx, protocol.OpRoutes, 0, topic, nil)
	if err != nil {
		return 0, err
	}
	var routes clusterinfo.Routes
	if err := routes.Decode(payload); err != nil {
		return 0, err
	}
	return routes.Topic, nil
}
