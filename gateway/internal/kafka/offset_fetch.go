package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// committed returns a group's positions in the given partitions of a topic. Partitions and topics that do not exist are
// left out, and are no error. The result may include other partitions.
func (b *broker) committed(ctx context.Context, group, topic string, partitions []int32) (map[int32]protocol.GroupStart, error) {
	if checkTopic(topic) != nil {
		return nil, nil
	}
	request := protocol.Committed{Group: group}
	// A longer list does not fit in the request, which then names none and gets all partitions.
	if len(partitions) <= protocol.MaxPartitions {
		for _, n := range partitions {
			request.Partitions = append(request.Partitions, uint32(n))
		}
	}
	var reply protocol.CommittedReply
	switch err := b.ask(ctx, protocol.OpCommitted, 0, topic, &request, &reply); {
	case errors.Is(err, protocol.UnknownPartition) && len(request.Partitions) > 0:
		return b.committed(ctx, group, topic, nil) // ask for all that exist
	case err != nil && !errors.Is(err, protocol.UnknownTopic):
		return nil, b.blameTopic(ctx, err, protocol.OpGroupHeartbeat, group)
	}
	found := map[int32]protocol.GroupStart{}
	for _, it := range reply.Items {
		found[int32(it.Partition)] = it
	}
	return found, nil
}

// offsetFetch returns the committed offsets of groups. Before version 8 a request has a single group, in other fields,
// and is translated to and from the newer form.
func (c *conn) offsetFetch(ctx context.Context, q *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) error {
	seen := map[groupPartition]bool{}
	// whole has the groups for which all offsets were returned. Asking for them again must not multiply the response.
	whole := map[string]bool{}
	for _, g := range q.Groups {
		if !whole[g.Group] {
			whole[g.Group] = g.Topics == nil
			r.Groups = append(r.Groups, c.offsetsOf(ctx, g, q.RequireStable, seen))
		}
	}
	if q.Version >= 8 {
		return nil
	}
	g := kmsg.OffsetFetchRequestGroup{Group: q.Group}
	// Keep an empty list apart from a null one, which asks for all topics.
	if q.Topics != nil {
		g.Topics = []kmsg.OffsetFetchRequestGroupTopic{}
	}
	for _, t := range q.Topics {
		g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	found := c.offsetsOf(ctx, g, q.RequireStable, seen)
	r.ErrorCode = found.ErrorCode
	for _, t := range found.Topics {
		out := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetFetchResponseTopicPartition(p))
		}
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// offsetsOf returns the offsets of one group: in the named partitions, or in all if g.Topics is nil. It skips the
// partitions in seen, and adds the others.
//
// It reports an error both for the group and for each partition, because clients look at one or the other. A client
// that missed the error would take the offset -1 for "none", and reset its position.
func (c *conn) offsetsOf(ctx context.Context, g kmsg.OffsetFetchRequestGroup, stable bool, seen map[groupPartition]bool) kmsg.OffsetFetchResponseGroup {
	// failed is the error of the whole group.
	failed := checkGroup(g.Group)
	if failed == nil {
		failed = c.broker.requireACL(ctx, access.ACLDescribe, access.ResourceGroup, g.Group)
	}
	// A member of the consumer protocol names itself, and its epoch must be valid.
	if failed == nil && g.MemberID != nil && g.MemberEpoch > 0 && isConsumerID(*g.MemberID) {
		_, failed = c.consumerAt(ctx, g.Group, *g.MemberID, g.MemberEpoch)
	}
	// The request names no topics, so list those in which the group has offsets.
	if g.Topics == nil && failed == nil {
		g.Topics, failed = c.broker.committedTopics(ctx, g.Group)
		for _, t := range g.Topics {
			failed = cmp.Or(failed, c.request.reserveItems(ctx, 1+len(t.Partitions), len(t.Topic)))
		}
	}
	var all positions
	for _, t := range g.Topics {
		for _, n := range t.Partitions {
			all = append(all, &position{Offset: kafkawire.Offset{Topic: t.Topic, Partition: uint32(n), Offset: protocol.NoStop}, err: failed})
		}
	}
	out := kmsg.OffsetFetchResponseGroup{Group: g.Group}
	// Naming a partition again must not multiply its metadata.
	all = slices.DeleteFunc(all, func(p *position) bool {
		key := groupPartition{g.Group, p.name()}
		again := seen[key]
		seen[key] = true
		return again
	})
	// Read the offsets of the positions that have no error yet and a valid topic name.
	c.readPositions(ctx, g.Group, stable, slices.DeleteFunc(all.with(nil), func(p *position) bool { return checkTopic(p.Topic) != nil }))
	for _, p := range all {
		switch groupCode(p.err) {
		// The partition does not exist, so it has no offset, which is no error.
		case kerr.UnknownTopicOrPartition.Code:
			p.err = nil
		case kerr.TopicAuthorizationFailed.Code, kerr.UnstableOffsetCommit.Code:
			// These concern only the partition, and do not fail the group.
		default:
			failed = cmp.Or(failed, p.err)
		}
		if len(out.Topics) == 0 || out.Topics[len(out.Topics)-1].Topic != p.Topic {
			out.Topics = append(out.Topics, kmsg.OffsetFetchResponseGroupTopic{Topic: p.Topic})
		}
		last := &out.Topics[len(out.Topics)-1]
		last.Partitions = append(last.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition{Partition: int32(p.Partition),
			Offset: int64(p.Offset.Offset), LeaderEpoch: -1, Metadata: new(string(p.Metadata)), ErrorCode: groupCode(p.err)}) // NoStop is -1
	}
	out.ErrorCode = groupCode(failed)
	return out
}

type groupPartition struct {
	group string
	partitionName
}

// readPositions fills in a group's committed offset and metadata for each position. With stable, an offset that an open
// transaction may replace gets an error instead.
func (c *conn) readPositions(ctx context.Context, group string, stable bool, all positions) {
	all.eachTopic(func(topic string, list positions) {
		list.fail(c.broker.requireACL(ctx, access.ACLDescribe, access.ResourceTopic, topic))
	})
	c.callOffsets(ctx, group, kafkawire.GroupCall{Verb: kafkawire.Offsets, Stable: stable}, all)
}

// committedTopics lists the partitions in which a group has an offset, for an OffsetFetch that names no topics. A
// partition that could not be read is included, because it may have an offset, and leaving it out would tell the client
// that it has none.
func (b *broker) committedTopics(ctx context.Context, group string) (topics []kmsg.OffsetFetchRequestGroupTopic, err error) {
	info, err := b.describeGroup(ctx, group, protocol.GroupsComplete)
	if err != nil {
		return nil, err
	}
	for _, p := range info.Partitions {
		if p.Committed == protocol.NoStop && p.Lag != protocol.LagUnreadable || checkTopic(p.Topic) != nil {
			continue
		}
		if len(topics) == 0 || topics[len(topics)-1].Topic != p.Topic {
			topics = append(topics, kmsg.OffsetFetchRequestGroupTopic{Topic: p.Topic})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, int32(p.Partition))
	}
	return topics, nil
}
