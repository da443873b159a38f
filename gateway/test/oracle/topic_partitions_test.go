package oracle

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type pageCursor = kmsg.DescribeTopicPartitionsRequestCursor

var descriptionScenarios = []scenario{
	{name: "DescribeTopicPartitions in pages", run: func(s *side) {
		a, b := s.group+"-a", s.group+"-b"
		for _, s.topic = range []string{a, b} {
			s.create(3)
		}
		for _, limit := range []int32{-1, 0, 2, 3, 4, 6, math.MaxInt32} {
			s.notePage(limit, nil, b, a, b)
		}
		for _, cursor := range []pageCursor{{Topic: a, Partition: 2}, {Topic: a, Partition: 3}, {Topic: a, Partition: 9}, {Topic: b}} {
			s.notePage(2, &cursor, a, b)
		}
		s.notePage(4, &pageCursor{Topic: a, Partition: 1})
	}},
	{name: "DescribeTopicPartitions with errors", run: func(s *side) {
		s.create(1)
		s.notePage(5, nil, s.topic, s.topic+"-missing", s.topic+" invalid")
		s.notePage(1, nil, s.topic, s.topic+"-missing")
		s.notePage(5, &pageCursor{Topic: "other"}, s.topic)
		s.notePage(5, &pageCursor{Topic: s.topic, Partition: -1}, s.topic)
		s.notePage(5, &pageCursor{Topic: s.topic, Partition: -1})
	}},
	{name: "DescribeCluster with fenced brokers", run: func(s *side) {
		q := &kmsg.DescribeClusterRequest{Version: 2, EndpointType: 1, IncludeFencedBrokers: true}
		r := s.ask(q).(*kmsg.DescribeClusterResponse)
		s.note(code(r.ErrorCode), r.EndpointType, len(r.Brokers), r.Brokers[0].IsFenced)
	}},
}

// notePage notes a response to DescribeTopicPartitions, without the IDs that each server chooses.
func (s *side) notePage(limit int32, cursor *pageCursor, names ...string) {
	q := &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: limit, Cursor: cursor}
	for _, name := range names {
		q.Topics = append(q.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
	}
	r := s.ask(q).(*kmsg.DescribeTopicPartitionsResponse)
	for _, t := range r.Topics {
		s.note(*t.Topic, code(t.ErrorCode), "ID:", t.TopicID != [16]byte{})
		if t.ErrorCode == 0 {
			s.note("operations:", t.AuthorizedOperations)
		}
		for _, p := range t.Partitions {
			s.note(p.Partition, code(p.ErrorCode), p.LeaderID == p.Replicas[0], len(p.ISR), len(p.OfflineReplicas))
			s.note("null:", p.EligibleLeaderReplicas == nil, p.LastKnownELR == nil)
		}
	}
	if r.NextCursor != nil {
		s.note("next:", r.NextCursor.Topic, r.NextCursor.Partition)
	}
}
