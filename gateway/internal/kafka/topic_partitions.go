package kafka

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// maxPagePartitions is the default of Kafka's max.request.partition.size.limit.
const maxPagePartitions = 2000

var errPageFull = errors.New("the response has no room for more partitions")

// partitionPage builds a response to DescribeTopicPartitions.
type partitionPage struct {
	conn     *conn
	up       nodes
	from     kmsg.DescribeTopicPartitionsRequestCursor
	room     int // partitions
	response *kmsg.DescribeTopicPartitionsResponse
}

// describeTopicPartitions serves DescribeTopicPartitions, which is Metadata in pages (KIP-966). It describes the named
// topics, or all that the user may describe, in the order of their names. It never creates a topic.
func (c *conn) describeTopicPartitions(ctx context.Context, q *kmsg.DescribeTopicPartitionsRequest, r *kmsg.DescribeTopicPartitionsResponse) error {
	var names []string
	for _, t := range q.Topics {
		names = append(names, t.Topic)
	}
	page := partitionPage{conn: c, response: r, room: min(max(int(q.ResponsePartitionLimit), 1), maxPagePartitions)}
	page.up, _ = c.nodes()
	if q.Cursor != nil {
		page.from = *q.Cursor
		unnamed := len(names) > 0 && !slices.Contains(names, page.from.Topic)
		if unnamed || page.from.Partition < 0 {
			for _, name := range names {
				r.Topics = append(r.Topics, pagedTopic(name, kerr.InvalidRequest.Code))
			}
			return nil
		}
	}
	var err error
	if len(names) == 0 {
		err = c.describeAll(ctx, func(t adminwire.TopicReplicas) error { return page.add(ctx, t, nil) })
	} else {
		err = page.addNamed(ctx, names)
	}
	if errors.Is(err, errPageFull) {
		return nil
	}
	return err
}

// addNamed looks up topics and adds them. One that is named twice is answered once.
func (p *partitionPage) addNamed(ctx context.Context, names []string) error {
	slices.Sort(names)
	first, _ := slices.BinarySearch(names, p.from.Topic)
	for _, name := range slices.Compact(names[first:]) {
		found, refusal := p.conn.lookUp(ctx, name, false)
		if err := p.add(ctx, found, refusal); err != nil {
			return err
		}
	}
	return nil
}

// add appends a topic, with the partitions that belong to the page or with the error that refuses it. It returns
// errPageFull once it has set the cursor of the next page.
func (p *partitionPage) add(ctx context.Context, t adminwire.TopicReplicas, refusal error) error {
	if t.Name < p.from.Topic {
		return nil
	}
	if p.room == 0 {
		return p.endAt(t.Name, 0)
	}
	first := 0
	if t.Name == p.from.Topic {
		first = min(int(p.from.Partition), len(t.Partitions))
	}
	end := min(first+p.room, len(t.Partitions))
	if err := p.conn.request.reserveItems(p.conn.ctx, 1+end-first, len(t.Name)); err != nil {
		return err
	}
	operations := int32(operationsOmitted)
	if refusal == nil || errors.Is(refusal, protocol.UnknownTopic) {
		var err error
		if operations, err = p.conn.broker.operations(ctx, access.ResourceTopic, t.Name); err != nil {
			refusal = err
		}
	}
	out := pagedTopic(t.Name, metadataErrorCode(refusal))
	out.AuthorizedOperations = operations
	if refusal != nil {
		p.response.Topics = append(p.response.Topics, out)
		return nil
	}
	out.TopicID = topicUUID(t.ID)
	routes := p.conn.routesFor(ctx, p.up, t.Name)
	for i := first; i < end; i++ {
		out.Partitions = append(out.Partitions, pagedPartition(p.up.describe(t.Name, int32(i), t.Partitions[i], &routes)))
	}
	p.response.Topics = append(p.response.Topics, out)
	p.room -= end - first
	if end < len(t.Partitions) {
		return p.endAt(t.Name, end)
	}
	return nil
}

// endAt tells the client where the next page begins.
func (p *partitionPage) endAt(topic string, partition int) error {
	p.response.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: topic, Partition: int32(partition)}
	return errPageFull
}

func pagedTopic(name string, code int16) kmsg.DescribeTopicPartitionsResponseTopic {
	return kmsg.DescribeTopicPartitionsResponseTopic{Topic: &name, ErrorCode: code, AuthorizedOperations: operationsOmitted}
}

// pagedPartition converts an entry of Metadata. As in Kafka, a missing leader is no error here, and the lists of eligible
// leaders are empty and not null.
func pagedPartition(m kmsg.MetadataResponseTopicPartition) kmsg.DescribeTopicPartitionsResponseTopicPartition {
	return kmsg.DescribeTopicPartitionsResponseTopicPartition{
		Partition:              m.Partition,
		LeaderID:               m.Leader,
		LeaderEpoch:            m.LeaderEpoch,
		Replicas:               m.Replicas,
		ISR:                    m.ISR,
		OfflineReplicas:        m.OfflineReplicas,
		EligibleLeaderReplicas: []int32{},
		LastKnownELR:           []int32{},
	}
}
