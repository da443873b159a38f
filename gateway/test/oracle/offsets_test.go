package oracle

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var offsetScenarios = []scenario{
	{name: "a partly committed group with metadata", run: func(s *side) {
		s.create(2)
		s.publish("a", "b")
		q := s.commitRequest(0, 1)
		q.Topics[0].Partitions[0].Metadata = new("état")
		s.note(s.commitWith(q), s.committed(0), s.committed(1), s.commit(2, 0))
		s.note(s.commit(0, 2), s.committed(0))
	}},
	// KafkaJS resets offsets with -1 and -2.
	{name: "a commit of -1", run: func(s *side) {
		s.create(1)
		s.publish("a", "b")
		s.note(s.commit(0, 1), s.commit(0, latest), s.committed(0))
	}},
	{
		name: "a commit of -2",
		run: func(s *side) {
			s.create(1)
			s.publish("a", "b")
			s.must(s.deleteRecords(1))
			s.note(s.commit(0, 2), s.commit(0, earliest), s.committed(0))
		},
		row: "a commit of a negative offset", kafka: "ok ok -2", gateway: "ok ok 1",
	},
	{
		name: "an empty group ID",
		run: func(s *side) {
			s.create(1)
			s.group = ""
			s.note(s.commit(0, 0))
		},
		row: "an empty group ID", kafka: "ok", gateway: "INVALID_GROUP_ID",
	},
	{name: "deleting the offsets of a running group", run: func(s *side) {
		s.create(1)
		m := s.member("range", s.topic).settle(1)
		s.note(m.commit(0, 0), s.commit(0, 0), s.deleteOffset(), s.deleteGroup())
		s.note(m.leave(), s.deleteGroup(), s.committed(0))
	}},
	{name: "a new group has no offset", run: func(s *side) {
		s.create(1)
		s.publish("a")
		s.member("range", s.topic).settle(1)
		s.note(s.committed(0))
	}},
	{
		name: "a topic created after the subscription",
		run: func(s *side) {
			m := s.member("range", s.topic).settle(0)
			s.create(1)
			s.publish("a")
			m.settle(1)
			s.note(s.committed(0))
		},
		row: "a topic that is created after", kafka: "-1", gateway: "0",
	},
	{
		name: "an added partition",
		run: func(s *side) {
			s.create(1)
			m := s.member("range", s.topic).settle(1)
			s.must(m.commit(0, 0))
			s.must(s.grow(2))
			s.awaitPartitions(2)
			m.settle(2)
			s.note(s.committed(1))
		},
		row: "a partition that was added", kafka: "-1", gateway: "0",
	},
	{name: "a commit beyond the end", run: func(s *side) {
		s.create(1)
		s.publish("a")
		q := s.commitRequest(0, 2)
		q.Topics[0].Partitions[0].Metadata = new("état")
		s.note(s.commitWith(q), s.committed(0), s.fetch(2))
		s.publish("b", "c")
		s.note(s.committed(0), s.listOffset(0, latest).Offset)
		s.note(s.commit(0, math.MaxInt64), s.committed(0), s.commit(0, 1), s.committed(0))
		s.note(s.commit(0, 9), s.deleteOffset(), s.committed(0))
	}},
	{name: "members commit beyond the end", run: func(s *side) {
		s.create(1)
		for _, assignor := range []string{"range", "own"} {
			s.group += assignor
			m := s.member(assignor, s.topic).settle(1)
			s.note(m.commit(0, 5), s.committed(0), s.commit(0, 6), m.leave(), s.committed(0), s.commit(0, 7), s.committed(0))
		}
		s.group += "consumer"
		m := s.consumer("one").await(1)
		q := s.commitRequest(0, 5)
		q.Version, q.MemberID, q.Generation = 9, m.id, m.epoch
		s.note(s.commitWith(q), s.committed(0))
	}},
	{name: "a consumer starts at a commit beyond the end", run: func(s *side) {
		s.create(1)
		s.publish("a", "b")
		for _, later := range [][]string{nil, {"c", "d"}} {
			s.group += "-next"
			s.must(s.commit(0, 3))
			for _, value := range later {
				s.publish(value)
			}
			c := s.client(s.t, kgo.ConsumerGroup(s.group), kgo.ConsumeTopics(s.topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
			ctx, cancel := context.WithTimeout(s.t.Context(), system.Patience)
			fetches := c.PollRecords(ctx, 1)
			cancel()
			require.NoError(s.t, fetches.Err())
			s.note(fetches.Records()[0].Offset)
		}
	}},
	{name: "a member commits in a topic that the group does not read", run: func(s *side) {
		s.create(1)
		m := s.member("range", s.topic).settle(1)
		m.topic += "-other"
		m.create(1)
		s.note(m.commit(0, 0), m.committed(0))
	}},
	{
		name: "a member commits the partition of another",
		run: func(s *side) {
			s.create(1)
			s.publish("a", "b")
			s.must(s.commit(0, 1))
			// The range assignor sorts static members by name, so the first gets the only partition.
			var idle *kgo.Client
			for _, instance := range []string{"first", "second"} {
				idle = s.client(s.t, kgo.ConsumerGroup(s.group), kgo.ConsumeTopics(s.topic), kgo.InstanceID(instance),
					kgo.Balancers(kgo.RangeBalancer()), kgo.DisableAutoCommit(), kgo.HeartbeatInterval(200*time.Millisecond))
				system.Await(s.t, "the join", func() bool {
					_, generation := idle.GroupMetadata()
					return generation >= 0 && s.describeGroups(s.group)[0].State == "Stable"
				})
			}
			q := s.commitRequest(0, 2)
			q.InstanceID = new("second")
			system.Await(s.t, "the acknowledgement", func() bool {
				q.MemberID, q.Generation = idle.GroupMetadata()
				return s.commitWith(q) == 0
			})
			s.note(s.committed(0))
		},
		row: "a member's commit for a partition", kafka: "2", gateway: "1",
	},
	{
		name: "a commit without membership in another topic",
		run: func(s *side) {
			s.create(1)
			s.member("range", s.topic).settle(1)
			s.topic += "-other"
			s.create(1)
			s.note(s.commit(0, 0))
		},
		row: "a commit without membership", kafka: "UNKNOWN_MEMBER_ID", gateway: "ok",
	},
	{
		name: "deleting an offset of a missing group",
		run: func(s *side) {
			s.create(1)
			s.note(s.deleteOffset())
		},
		row: "a group without members and offsets", kafka: "GROUP_ID_NOT_FOUND", gateway: "ok",
	},
	{
		name: "a group after 10,000 others",
		run: func(s *side) {
			s.create(1)
			s.abandonGroups(10_000)
			s.note(s.commit(0, 0), s.member("range", s.topic).rebalance())
		},
		row: "more than 10,000 groups", kafka: "ok ok", gateway: "INVALID_COMMIT_OFFSET_SIZE GROUP_MAX_SIZE_REACHED",
	},
}

// abandonGroups commits for n other groups. It uses many connections, because each commit waits for a flush.
func (s *side) abandonGroups(n int) {
	connections := make([]*side, 100)
	for i := range connections {
		connections[i] = s.other()
	}
	q := s.commitRequest(0, 0)
	for round := range n / len(connections) {
		for i, c := range connections {
			q.Group = fmt.Sprintf("%s-%d-%d", s.group, round, i)
			c.write(q)
		}
		for _, c := range connections {
			s.must(commitCode(c.read(q)))
		}
	}
}

// commitRequest is a commit without membership.
func (s *side) commitRequest(partition int32, offset int64) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{Version: 8, Group: s.group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: s.topic,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: offset, LeaderEpoch: -1}}}}}
}

func (s *side) commit(partition int32, offset int64) code {
	return s.commitWith(s.commitRequest(partition, offset))
}

func (s *side) commitWith(q *kmsg.OffsetCommitRequest) code { return commitCode(s.ask(q)) }

func commitCode(r kmsg.Response) code {
	return code(r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

// committed returns the group's offset and its metadata.
func (s *side) committed(partition int32) string {
	q := &kmsg.OffsetFetchRequest{Version: 7, Group: s.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: s.topic, Partitions: []int32{partition}}}}
	r := s.ask(q).(*kmsg.OffsetFetchResponse)
	s.must(code(r.ErrorCode))
	p := r.Topics[0].Partitions[0]
	s.must(code(p.ErrorCode))
	if p.Metadata == nil {
		return fmt.Sprint(p.Offset, " null")
	}
	return strings.TrimSpace(fmt.Sprintln(p.Offset, *p.Metadata))
}

func (s *side) deleteOffset() code {
	q := &kmsg.OffsetDeleteRequest{Group: s.group,
		Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: s.topic, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}}}}
	r := s.ask(q).(*kmsg.OffsetDeleteResponse)
	if r.ErrorCode != 0 {
		return code(r.ErrorCode)
	}
	return code(r.Topics[0].Partitions[0].ErrorCode)
}
