package kafka

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A cursor is a connection's subscription to one partition, with the frames that it has read ahead for the next Fetch
// (see cursor.go). Refreshing a cursor checks that those frames and the subscription are still valid.

// offsetsPause is how long a connection asks about each partition separately after OFFSETS was too slow.
const offsetsPause = 10 * time.Second

// refreshCursors compares the cursors of a Fetch with their partitions, so that the response reflects every change that
// was acknowledged before the request. It stops a cursor that it cannot confirm. The new subscription then reads the
// messages again, or reports the error.
func (c *conn) refreshCursors(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	topics := byTopic(cursors)
	native.InParallel(len(topics), 1, func(i int) { c.broker.refreshTopic(ctx, topics[i]) })
	c.consumer.accept(c.consumer.inbox.Take())
	c.consumer.stopOutdated(cursors)
}

// onlyWaits reports whether a Fetch can use the shortcut of refreshWhileWaiting: the broker is standalone, the offsets
// of a topic can be read with one request, and every cursor is at the end of its partition, so that the Fetch can only
// wait for the next message.
func (c *conn) onlyWaits(cursors []*cursor) bool {
	return !c.broker.clustered() && c.broker.mayAskOffsets() && caughtUp(cursors)
}

// refreshWhileWaiting checks, like refreshCursors, that the cursors still match their partitions, for a Fetch that has
// nothing to return yet. It sends two requests for each topic, for its offsets and its ID, then waits for the first
// delivery or for the duration wait, and only then reads the answers. That saves a wakeup, and is safe because any
// change that the answers show also causes a delivery. If an answer is missing, it falls back to refreshCursors.
func (c *conn) refreshWhileWaiting(cursors []*cursor, wait time.Duration) {
	k, topics := c.consumer, byTopic(cursors)
	questions := make([]native.Question, 0, 2*len(topics))
	for _, topic := range topics {
		name := topic[0].name.topic
		questions = append(questions,
			native.Question{Op: protocol.OpOffsets, Flags: txn.OffsetsVisibleEnd, Key: name, Args: endsOf(topic)},
			native.Question{Op: protocol.OpTopicDescribe, Flags: protocol.DescribeIdentity, Key: name})
	}
	k.grant(cursors)
	answers := c.broker.Post(questions...)
	timer := time.NewTimer(wait)
	defer timer.Stop()
	arrived, _ := k.inbox.Wait(c.waits, timer.C, nil) // awaitRecords notices the end too

	// The wait may have used up the request's time.
	ctx, cancel := context.WithTimeout(c.ctx, subscribeTimeout)
	defer cancel()
	answered := true
	for i, topic := range topics {
		var offsets protocol.OffsetsReply
		var info protocol.TopicInfo
		answered = answered && decodes(ctx, answers[2*i], &offsets) && len(offsets.Items) == len(topic)
		if answered {
			confirmAll(topic, offsets.Items)
			_ = decodes(ctx, answers[2*i+1], &info) // if that fails, the ID stays 0, as in localTopicID
			requireTopicID(topic, info.ID)
		}
	}
	k.accept(arrived)
	if answered {
		k.stopOutdated(cursors)
	} else {
		c.refreshCursors(c.ctx, cursors) // it handles the errors
	}
}

func decodes(ctx context.Context, answer native.Answer, into reply) bool {
	payload, err := answer.Wait(ctx)
	return err == nil && into.Decode(payload) == nil
}

// byTopic splits the cursors of a Fetch into consecutive runs with the same topic, since the broker is asked about one
// topic at a time.
func byTopic(cursors []*cursor) (topics [][]*cursor) {
	first := 0
	for i, cur := range cursors {
		if i+1 == len(cursors) || cursors[i+1].name.topic != cur.name.topic {
			topics, first = append(topics, cursors[first:i+1]), i+1
		}
	}
	return topics
}

// stopOutdated ends the subscriptions that the last refresh could not confirm, and discards what they have read ahead.
// The Fetch then subscribes again, which reads the current messages or reports the error.
func (k *consumer) stopOutdated(cursors []*cursor) {
	for _, cur := range cursors {
		if !cur.current {
			k.stop(cur)
		}
	}
}

// caughtUp reports whether all the cursors are current, and wait at the ends of their partitions.
func caughtUp(cursors []*cursor) bool {
	return !slices.ContainsFunc(cursors, func(cur *cursor) bool {
		return !cur.current || cur.sub == nil || cur.err != nil || cur.queued > 0 || cur.next != cur.end()
	})
}

// refreshTopic sets cursor.current for the cursors of one topic. A cursor is current if its partition's offsets allow
// it to continue, and the topic has not been created again.
func (b *broker) refreshTopic(ctx context.Context, cursors []*cursor) {
	running := make([]*cursor, 0, len(cursors))
	for _, cur := range cursors {
		// A subscription that is still starting has nothing to confirm. subscribe refreshes it once it has started.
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

// requireTopicID marks as outdated the cursors that were reading another topic ID than id, since their topic has been
// deleted and created again. All cursors take id for the next comparison.
func requireTopicID(cursors []*cursor, id uint64) {
	for _, cur := range cursors {
		cur.current, cur.topicID = cur.current && cur.topicID == id, id
	}
}

// refreshTogether checks the cursors of one topic against their partitions with a single OFFSETS request, and reports
// whether that worked. If not, the caller asks about each partition separately. A denial turns this request off for the
// connection, and a timeout turns it off for offsetsPause, so that not every Fetch pays for the failure.
func (b *broker) refreshTogether(ctx context.Context, cursors []*cursor) bool {
	if !b.mayAskOffsets() {
		return false
	}
	var flags uint16
	// Leaders then answer without a round trip to their followers, which every Fetch would pay for.
	if b.clustered() {
		flags = protocol.OffsetsUnconfirmed
	}
	found, err := b.askOffsets(ctx, cursors[0].name.topic, flags|txn.OffsetsVisibleEnd, endsOf(cursors))
	switch {
	case errors.Is(err, protocol.Denied):
		b.offsetsDenied.Store(true)
	case ctx.Err() != nil:
		b.offsetsRetry.Store(time.Now().Add(offsetsPause).UnixNano())
	}
	if err != nil {
		return false
	}
	confirmAll(cursors, found)
	return true
}

// mayAskOffsets reports whether a Fetch should check its cursors with an OFFSETS request. It should not if the user was
// denied that request, or if the request has recently been too slow (see refreshTogether).
func (b *broker) mayAskOffsets() bool {
	return !b.offsetsDenied.Load() && time.Now().UnixNano() >= b.offsetsRetry.Load()
}

// endsOf returns the OFFSETS request for the cursors of one topic.
func endsOf(cursors []*cursor) *protocol.Offsets {
	request := &protocol.Offsets{Items: make([]protocol.OffsetsItem, len(cursors))}
	for i, cur := range cursors {
		request.Items[i] = protocol.OffsetsItem{Partition: uint32(cur.name.partition), Position: protocol.End}
	}
	return request
}

// confirmAll passes the response to the request of endsOf to each cursor's confirm. A cursor whose partition has an
// error is not current.
func confirmAll(cursors []*cursor, offsets []protocol.PartitionOffsets) {
	for i, at := range offsets {
		cursors[i].current = false
		if at.Status == protocol.OK {
			cursors[i].confirm(at.Start, txn.Ends{Stable: at.Offset, Visible: at.End})
		}
	}
}

// refreshSeparately checks each cursor against its partition by opening the partition again. It is the fallback when
// one OFFSETS request for the topic cannot be used. A cursor whose partition does not answer in time stays unconfirmed,
// so that one missing leader does not hold up the Fetch.
func (b *broker) refreshSeparately(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, b.waitForPartitions(len(cursors)))
	defer cancel()
	partitions := make([]*native.Partition, len(cursors))
	for i, cur := range cursors {
		partitions[i] = cur.partition
	}
	for i, done := range native.Refresh(ctx, partitions...) {
		if done {
			stable := partitions[i].End // OPEN does not report the visible end
			cursors[i].confirm(partitions[i].Start, txn.Ends{Stable: stable, Visible: max(stable, cursors[i].ends.Visible)})
		}
	}
}

// waitForPartitions returns how long a Fetch waits for the offsets of n partitions. The responses may follow a window
// of deliveries, and each takes time.
func (b *broker) waitForPartitions(n int) time.Duration {
	return b.waitForLeaders(min(2*leaderWait+time.Duration(n)*time.Millisecond, subscribeTimeout))
}

// confirm records the offsets that the partition has now, and sets whether the cursor can continue. It cannot if its
// next offset has been removed, or if an end has moved back, which means that the log was replaced.
func (cur *cursor) confirm(start uint64, ends txn.Ends) {
	cur.current = cur.next >= start && ends.Stable >= cur.ends.Stable && ends.Visible >= cur.ends.Visible
	cur.start, cur.ends = start, ends
}

// localTopicID returns the ID that the node knows for a topic, or 0 after an error. Unlike topicID it needs no quorum.
func (b *broker) localTopicID(ctx context.Context, topic string) uint64 {
	if checkTopic(topic) != nil {
		return 0
	}
	id, _ := b.topicIDAt(ctx, b.Conn, topic) // OPEN reports the error
	return id
}

// topicIDAt returns a topic's ID as the node at the other end of link knows it. In a cluster the ID is taken from that
// node's routes, which needs no quorum. A standalone broker has no routes and is asked directly.
func (b *broker) topicIDAt(ctx context.Context, link *native.Conn, topic string) (uint64, error) {
	if !b.clustered() {
		return b.topicID(ctx, topic)
	}
	payload, err := link.Ask(ctx, protocol.OpRoutes, 0, topic, nil)
	if err != nil {
		return 0, err
	}
	var routes adminwire.Routes
	if err := routes.Decode(payload); err != nil {
		return 0, err
	}
	return routes.Topic, nil
}
