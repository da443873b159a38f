package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics. A queue's floor is
// its oldest unsettled offset.

// concernsGroup reports whether the failure of one topic must be reported for the whole group, where clients act on it.
func concernsGroup(err error) bool { return transient(err) || errors.Is(err, kerr.NonEmptyGroup) }

// describeShareGroupOffsets serves DescribeShareGroupOffsets. A group that is named twice is answered once, so that
// repetition cannot inflate the response.
func (c *conn) describeShareGroupOffsets(ctx context.Context, q *kmsg.DescribeShareGroupOffsetsRequest, r *kmsg.DescribeShareGroupOffsetsResponse) error {
	for in := range distinct(q.Groups, func(g kmsg.DescribeShareGroupOffsetsRequestGroup) string { return g.GroupID }) {
		topics, err := c.shareOffsets(ctx, in)
		r.Groups = append(r.Groups, kmsg.DescribeShareGroupOffsetsResponseGroup{GroupID: in.GroupID, Topics: topics,
			ErrorCode: groupCode(err), ErrorMessage: errorMessage(err)})
	}
	return nil
}

// shareOffsets returns a share group's start offset and lag in the requested partitions, or in all of its topics if
// none is named. The start offset is the queue's floor. Both are -1 where the group has no queue.
func (c *conn) shareOffsets(ctx context.Context, in kmsg.DescribeShareGroupOffsetsRequestGroup) (list []kmsg.DescribeShareGroupOffsetsResponseGroupTopic, err error) {
	g, err := c.inspectShare(ctx, in.GroupID)
	if err != nil {
		return nil, err
	}
	// The request names no topics, so list all partitions of the group's topics.
	if in.Topics == nil {
		for _, t := range g.Topics {
			partitions, err := c.partitionNumbers(ctx, t)
			if err := cmp.Or(err, c.request.reserveItems(ctx, len(partitions), 0)); err != nil {
				return nil, err
			}
			in.Topics = append(in.Topics, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: t.Name, Partitions: partitions})
		}
	}
	for _, t := range in.Topics {
		out := kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: t.Topic}
		var queue protocol.SubscriptionInfo
		var topic protocol.TopicInfo
		var lags []uint64
		err := c.broker.ask(ctx, protocol.OpTopicDescribe, 0, t.Topic, nil, &topic)
		if err == nil {
			out.TopicID = topicUUID(topic.ID)
			queue, err = c.broker.showShareQueue(ctx, in.GroupID, t.Topic)
		}
		if err == nil {
			lags, err = c.broker.shareLags(ctx, &topic, queue.Partitions)
		}
		switch {
		case concernsGroup(err):
			return nil, err
		// The topic or its queue does not exist. That is no error, and the offsets are -1.
		case errors.Is(err, protocol.UnknownTopic), errors.Is(err, protocol.UnknownSubscription):
			err = nil
		}
		for _, n := range t.Partitions {
			p := kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{Partition: n, StartOffset: -1, LeaderEpoch: -1, Lag: -1, ErrorCode: errorCode(err)}
			if err == nil && n >= 0 && int(n) < len(queue.Partitions) {
				p.StartOffset, p.Lag = int64(queue.Partitions[n].Floor), int64(lags[n])
			}
			out.Partitions = append(out.Partitions, p)
		}
		list = append(list, out)
	}
	return list, nil
}

func unsettled(c protocol.QueueCounts) uint64 { return c.Ready + c.Leased + c.Retrying }

// shareLags returns the lag of each partition of a queue. That is the queue's unsettled messages, plus those at the end
// of the log that the queue has not accepted yet because of an open transaction, without the aborted ones. The topic
// must have been described before the queue, so that newly published messages are not taken for such messages and cause
// no further requests.
func (b *broker) shareLags(ctx context.Context, topic *protocol.TopicInfo, partitions []protocol.SubscriptionPartition) ([]uint64, error) {
	lags := make([]uint64, len(partitions))
	for n, p := range partitions {
		lags[n] = unsettled(p.Counts)
		if n >= len(topic.Partitions) { // added meanwhile
			continue
		}
		log := topic.Partitions[n]
		firstHeld := max(log.Start, p.Start+p.Counts.Accepted)
		if firstHeld >= log.End {
			continue
		}
		aborted, err := b.countAborted(ctx, topic.Name, p.Partition, firstHeld, log.End)
		if err != nil && !errors.Is(err, protocol.Denied) { // that count needs the right to read, and the lag does not
			return nil, err
		}
		lags[n] += log.End - firstHeld - aborted
	}
	return lags, nil
}

// settledAhead returns the number of settled messages after a partition's first unsettled one. A queue settles aborted
// messages at once, but they are left out here, because no reset delivers them.
func (b *broker) settledAhead(ctx context.Context, topic string, p protocol.SubscriptionPartition) (uint64, error) {
	end := p.Start + p.Counts.Accepted
	settled := end - p.Floor - unsettled(p.Counts)
	if settled == 0 {
		return 0, nil
	}
	aborted, err := b.countAborted(ctx, topic, p.Partition, p.Floor, end)
	return settled - min(settled, aborted), err
}

// countAborted returns the number of aborted offsets in [from, to).
func (b *broker) countAborted(ctx context.Context, topic string, partition uint32, from, to uint64) (uint64, error) {
	var page txn.Producers
	err := b.ask(ctx, protocol.OpProducerList, 0, topic, &txn.ListProducers{Partition: partition, OpenOnly: true, CountFrom: from, CountTo: to}, &page)
	return page.Aborted, err
}

// mayDiscardShare checks that a group has no members, and that the user may delete its queues.
func (b *broker) mayDiscardShare(ctx context.Context, group string, g *kafkawire.ShareReply) error {
	err := b.mayRequest(ctx, protocol.OpGroupDelete, group)
	if err == nil && len(g.Members) > 0 {
		return kerr.NonEmptyGroup
	}
	return err
}

// mayResetShare checks that a share group has no members and that the user may reset its offsets. As in Kafka, the ACL
// Read on the group is enough. A user whose rights do not come from ACLs also needs the right to delete the group,
// because a reset discards the state of its queues. The coordinator checks again with the exact rule.
func (b *broker) mayResetShare(ctx context.Context, group string, g *kafkawire.ShareReply) error {
	if err := b.mayJoin(ctx, group); err != nil {
		return err
	}
	switch rights, err := b.rights(ctx, access.ResourceGroup, group); {
	case err != nil:
		return err
	case !access.IsACL(rights):
		return b.mayDiscardShare(ctx, group, g)
	case len(g.Members) > 0:
		return kerr.NonEmptyGroup
	}
	return nil
}

func (c *conn) alterShareGroupOffsets(ctx context.Context, q *kmsg.AlterShareGroupOffsetsRequest, r *kmsg.AlterShareGroupOffsetsResponse) (err error) {
	r.Topics, err = c.resetShare(ctx, q)
	r.ErrorCode, r.ErrorMessage = groupCode(err), errorMessage(err)
	return nil
}

// resetShare sets the start offsets of a share group that has no members, topic by topic. An error about one topic is
// reported for its partitions, unless it concerns the whole group. It refuses a request just after the process was
// suspended, like broker.ask.
func (c *conn) resetShare(ctx context.Context, q *kmsg.AlterShareGroupOffsetsRequest) (list []kmsg.AlterShareGroupOffsetsResponseTopic, err error) {
	if c.server.suspension.Recent(time.Now()) {
		return nil, binding.ErrLeaderResumed
	}
	g, err := c.inspectShare(ctx, q.GroupID)
	if err != nil {
		return nil, err
	}
	if err := c.broker.mayResetShare(ctx, q.GroupID, &g); err != nil {
		return nil, err
	}
	// The name belongs to a consumer group.
	if g.Taken {
		return nil, errNotShareGroup
	}
	for _, in := range q.Topics {
		out := kmsg.AlterShareGroupOffsetsResponseTopic{Topic: in.Topic}
		for _, p := range in.Partitions {
			out.Partitions = append(out.Partitions, kmsg.AlterShareGroupOffsetsResponseTopicPartition{Partition: p.Partition})
		}
		err := c.resetShareQueue(ctx, q.GroupID, g.Configs, in, &out)
		if concernsGroup(err) {
			return nil, err
		}
		for i := range out.Partitions {
			if p := &out.Partitions[i]; p.ErrorCode == 0 {
				p.ErrorCode, p.ErrorMessage = errorCode(err), errorMessage(err)
			}
		}
		list = append(list, out)
	}
	return list, nil
}

// resetShareQueue moves the start offsets of a share group's queue in one topic, and creates the queue if the group is
// new to the topic. Invalid partitions and offsets get their error in out, and the others are applied.
//
// A reset affects all partitions, so one that the request does not name starts again at its first unsettled message. If
// later messages there are already settled, they would be delivered again, and the reset is refused. In a new queue
// such a partition starts at its first message, as in Kafka.
func (c *conn) resetShareQueue(ctx context.Context, group string, configs groupValues, in kmsg.AlterShareGroupOffsetsRequestTopic, out *kmsg.AlterShareGroupOffsetsResponseTopic) error {
	topic, err := c.describeTopic(ctx, in.Topic)
	if err != nil {
		return err
	}
	out.TopicID = topicUUID(topic.ID)
	starts := map[int]uint64{}
	for i, p := range in.Partitions {
		switch {
		case p.Partition < 0 || int(p.Partition) >= len(topic.Partitions):
			out.Partitions[i].ErrorCode = kerr.UnknownTopicOrPartition.Code
		case p.StartOffset < 0 || uint64(p.StartOffset) > topic.Partitions[p.Partition].End:
			out.Partitions[i].ErrorCode = kerr.OffsetOutOfRange.Code
		default:
			starts[int(p.Partition)] = uint64(p.StartOffset)
		}
	}
	if len(starts) == 0 {
		return nil
	}
	created, err := c.broker.createShareQueueAt(ctx, group, in.Topic, configs, protocol.Start)
	if err != nil {
		return err
	}
	queue, err := c.broker.idleShareQueue(ctx, group, in.Topic)
	if err != nil {
		return err
	}
	// The reset needs a start for every partition. One that the request does not name keeps its floor.
	reset := kafkawire.QueueReset{Topic: in.Topic, TopicID: topic.ID, Generation: queue.Generation}
	for n, p := range queue.Partitions {
		start, named := starts[n]
		if !named {
			ahead, err := c.broker.settledAhead(ctx, in.Topic, p)
			if err != nil {
				return err
			}
			if ahead > 0 && !created {
				return refuse(kerr.PolicyViolation, "the reset would repeat %d settled messages after offset %d in partition %d of topic %s: "+
					"let consumers finish that partition first, or reset it too", ahead, p.Floor, n, in.Topic)
			}
			start = p.Floor
		}
		reset.Starts = append(reset.Starts, start)
	}
	_, err = c.callShare(ctx, kafkawire.ShareReset, group, kafkawire.ShareRequest{Reset: reset})
	if errors.Is(err, protocol.Fenced) || errors.Is(err, protocol.Exists) {
		return refuse(kerr.NonEmptyGroup, "another client has created queue %s of topic %s meanwhile", group, in.Topic)
	}
	return groupConfigError(err) // the reset is stored with the configs
}

func (c *conn) deleteShareGroupOffsets(ctx context.Context, q *kmsg.DeleteShareGroupOffsetsRequest, r *kmsg.DeleteShareGroupOffsetsResponse) (err error) {
	r.Topics, err = c.deleteShareQueues(ctx, q)
	r.ErrorCode, r.ErrorMessage = groupCode(err), errorMessage(err)
	return nil
}

// deleteShareQueues deletes the queues of a share group in the named topics, since the queues hold its offsets. The
// group must have no members, and each queue no consumers.
func (c *conn) deleteShareQueues(ctx context.Context, q *kmsg.DeleteShareGroupOffsetsRequest) (list []kmsg.DeleteShareGroupOffsetsResponseTopic, err error) {
	g, err := c.findShare(ctx, q.GroupID)
	if err != nil {
		return nil, err
	}
	if err := c.broker.mayDiscardShare(ctx, q.GroupID, &g); err != nil {
		return nil, err
	}
	for in := range distinct(q.Topics, func(t kmsg.DeleteShareGroupOffsetsRequestTopic) string { return t.Topic }) {
		out := kmsg.DeleteShareGroupOffsetsResponseTopic{Topic: in.Topic}
		i := slices.IndexFunc(g.Topics, func(t kafkawire.ShareTopic) bool { return t.Name == in.Topic })
		_, err := c.broker.idleShareQueue(ctx, q.GroupID, in.Topic)
		switch {
		case i < 0 && !errors.Is(err, protocol.Denied):
			// g.Topics also omits the topics that the user may not see, so a denial is reported as such.
			err = refuse(kerr.UnknownTopicOrPartition, "the group has no offsets in this topic")
		case err == nil:
			out.TopicID = topicUUID(g.Topics[i].ID)
			err = c.broker.ask(ctx, protocol.OpSubscriptionDelete, 0, in.Topic, &protocol.SubscriptionName{Name: q.GroupID}, nil)
		}
		if concernsGroup(err) {
			return nil, err
		}
		out.ErrorCode, out.ErrorMessage = errorCode(err), errorMessage(err)
		list = append(list, out)
	}
	return list, nil
}
