package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

// commit is the offset of one partition on its way to the broker.
type commit struct {
	protocol.GroupStart
	err error
}

func (c *conn) offsetCommit(ctx context.Context, q *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse) error {
	var m *kafkaMember
	refused := checkGroup(q.Group)
	if q.Generation >= 0 || q.MemberID != "" {
		m, refused = c.memberOf(ctx, q.Group, q.MemberID, q.InstanceID, q.Generation)
	}
	r.Topics = make([]kmsg.OffsetCommitResponseTopic, len(q.Topics))
	err := native.Each(len(q.Topics), 1, func(i int) error {
		t := q.Topics[i]
		var all []*commit
		for _, p := range t.Partitions {
			all = append(all, &commit{protocol.GroupStart{Partition: uint32(p.Partition), Committed: uint64(p.Offset)}, cmp.Or(refused, checkTopic(t.Topic))})
		}
		if m != nil {
			c.commitAsMember(ctx, m, q.Generation, t.Topic, all)
		} else {
			c.commitWithoutMember(ctx, q.Group, t.Topic, all)
		}
		r.Topics[i].Topic = t.Topic
		for _, k := range all {
			r.Topics[i].Partitions = append(r.Topics[i].Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: int32(k.Partition), ErrorCode: groupCode(k.err)})
		}
		return nil
	})
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			if m != nil && p.ErrorCode == kerr.RebalanceInProgress.Code {
				c.doubted = m.key
			}
		}
	}
	return err
}

// commitAsMember commits under the epochs at which the client began to read, so that the broker refuses a former owner.
func (c *conn) commitAsMember(ctx context.Context, m *kafkaMember, generation int32, topic string, all []*commit) {
	m.locked(func() {
		for _, k := range all {
			if k.Epoch = m.reading[partitionName{topic, int32(k.Partition)}]; k.Epoch == noEpoch || generation != m.generation {
				k.err = cmp.Or(k.err, error(kerr.RebalanceInProgress))
			}
		}
	})
	for _, k := range c.broker.commit(ctx, m.key.group, topic, all) {
		k.err = kerr.RebalanceInProgress
	}
}

// commitWithoutMember commits for a client that assigns partitions itself, or for an operator. Partitions that have had an
// owner need its epoch. That is read before the group is found empty, so a member that joins meanwhile fences the commit.
func (c *conn) commitWithoutMember(ctx context.Context, group, topic string, all []*commit) {
	fenced := c.broker.commit(ctx, group, topic, all)
	for tries := 0; len(fenced) > 0; tries++ {
		var partitions []int32
		for _, k := range fenced {
			partitions = append(partitions, int32(k.Partition))
		}
		now, err := c.broker.committed(ctx, group, topic, partitions)
		if err == nil {
			err = c.broker.checkEmpty(ctx, group, kerr.UnknownMemberID)
		}
		if err == nil && tries == 3 {
			err = kerr.NotCoordinator
		}
		for _, k := range fenced {
			k.Epoch, k.err = now[int32(k.Partition)].Epoch, err
		}
		fenced = c.broker.commit(ctx, group, topic, fenced)
	}
}

// commit sends the commits that have no error and notes their results. It returns those that were fenced.
func (b *broker) commit(ctx context.Context, group, topic string, all []*commit) (fenced []*commit) {
	valid := slices.DeleteFunc(slices.Clone(all), func(k *commit) bool { return k.err != nil })
	for chunk := range slices.Chunk(valid, protocol.MaxSettleItems) {
		request := protocol.Commit{Group: group}
		for _, k := range chunk {
			request.Items = append(request.Items, k.GroupStart)
		}
		var reply protocol.SettleReply
		err := b.ask(ctx, protocol.OpCommit, 0, topic, &request, &reply)
		for _, k := range chunk {
			k.err = err
		}
		for _, item := range reply.Refused {
			k := chunk[item.Item]
			k.err = (&protocol.Error{Code: item.Status, Detail: item.Detail})
			if item.Status == protocol.Fenced {
				fenced = append(fenced, k)
			}
		}
	}
	return fenced
}

// committed returns a group's positions in those of the partitions that exist.
func (b *broker) committed(ctx context.Context, group, topic string, partitions []int32) (map[int32]protocol.GroupStart, error) {
	if checkTopic(topic) != nil {
		return nil, nil
	}
	request := protocol.Committed{Group: group}
	if len(partitions) <= protocol.MaxPartitions {
		for _, n := range partitions {
			request.Partitions = append(request.Partitions, uint32(n))
		}
	}
	var reply protocol.CommittedReply
	switch err := b.ask(ctx, protocol.OpCommitted, 0, topic, &request, &reply); {
	case errors.Is(err, protocol.UnknownPartition) && len(request.Partitions) > 0:
		return b.committed(ctx, group, topic, nil)
	case err != nil && !errors.Is(err, protocol.UnknownTopic):
		return nil, err
	}
	positions := map[int32]protocol.GroupStart{}
	for _, it := range reply.Items {
		positions[int32(it.Partition)] = it
	}
	return positions, nil
}

func (c *conn) offsetFetch(ctx context.Context, q *kmsg.OffsetFetchRequest, r *kmsg.OffsetFetchResponse) error {
	whole := map[string]bool{} // asking for all offsets of a group again must not multiply the response
	for _, g := range q.Groups {
		if !whole[g.Group] {
			whole[g.Group] = g.Topics == nil
			r.Groups = append(r.Groups, c.offsetsOf(ctx, g))
		}
	}
	if q.Version >= 8 {
		return nil
	}
	g := kmsg.OffsetFetchRequestGroup{Group: q.Group}
	if q.Topics != nil {
		g.Topics = []kmsg.OffsetFetchRequestGroupTopic{}
	}
	for _, t := range q.Topics {
		g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	found := c.offsetsOf(ctx, g)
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

// offsetsOf reports an error for the group and for each partition, because clients look at one or the other. A client that
// took the offset -1 at its word would reset its position.
func (c *conn) offsetsOf(ctx context.Context, g kmsg.OffsetFetchRequestGroup) kmsg.OffsetFetchResponseGroup {
	failed := checkGroup(g.Group)
	if g.Topics == nil && failed == nil {
		g.Topics, failed = c.broker.committedTopics(ctx, g.Group)
	}
	out := kmsg.OffsetFetchResponseGroup{Group: g.Group}
	for _, t := range g.Topics {
		var positions map[int32]protocol.GroupStart
		err := failed
		if err == nil {
			positions, err = c.broker.committed(ctx, g.Group, t.Topic, t.Partitions)
		}
		code := groupCode(err)
		if code != kerr.TopicAuthorizationFailed.Code {
			failed = err
		}
		topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
		for _, n := range t.Partitions {
			p := kmsg.OffsetFetchResponseGroupTopicPartition{Partition: n, Offset: -1, LeaderEpoch: -1, Metadata: new(""), ErrorCode: code}
			if at, ok := positions[n]; ok {
				p.Offset = int64(at.Committed) // NoStop is -1
			}
			topic.Partitions = append(topic.Partitions, p)
		}
		out.Topics = append(out.Topics, topic)
	}
	out.ErrorCode = groupCode(failed)
	return out
}

// committedTopics lists the partitions in which a group has, or may have, an offset.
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
