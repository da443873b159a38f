package acltest

import (
	"cmp"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	otherTopic  = "log" // in which each consumer group also has an offset
	offsetReset = "share.auto.offset.reset"
	leaveEpoch  = -1
)

func (s *session) useConsumerGroup() {
	admin := s.asAdmin()
	admin.must(s.commit(s.name, otherTopic))
	s.call(s.findCoordinator(groupCoordinator))
	s.call(s.fetchOffsets(s.name, otherTopic))
	s.callAs("OffsetFetchAll", s.fetchOffsets())
	s.call(s.commit(s.name))
	s.callAs("DescribeEmptyGroup", &kmsg.DescribeGroupsRequest{Groups: []string{s.name}, IncludeAuthorizedOperations: true})
	s.result("ClassicMember", s.asClassicMember(func() {}))
	s.result("ConsumerMember", s.asConsumerMember(func() {}))
	require.Equal(s.t, ok, admin.asClassicMember(func() {
		s.call(&kmsg.DescribeGroupsRequest{Groups: []string{s.name}, IncludeAuthorizedOperations: true})
	}))
	require.Equal(s.t, ok, admin.asConsumerMember(func() {
		s.call(&kmsg.ConsumerGroupDescribeRequest{Groups: []string{s.name}})
	}))
	s.call(&kmsg.OffsetDeleteRequest{Group: s.name, Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: s.name, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}}}})
	s.call(s.deleteGroup())
	admin.send(s.deleteGroup()) // Kafka remembers the protocol of an empty group
	admin.must(s.commit(s.name, otherTopic))
}

func (s *session) deleteGroup() kmsg.Request {
	return &kmsg.DeleteGroupsRequest{Groups: []string{s.name}}
}

func (s *session) commit(topics ...string) *kmsg.OffsetCommitRequest {
	q := &kmsg.OffsetCommitRequest{Group: s.name, Generation: -1}
	for _, name := range topics {
		q.Topics = append(q.Topics, kmsg.OffsetCommitRequestTopic{Topic: name, TopicID: s.ids[name],
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1, LeaderEpoch: -1, Metadata: new("m")}}})
	}
	return q
}

func (s *session) fetchOffsets(topics ...string) kmsg.Request {
	g := kmsg.OffsetFetchRequestGroup{Group: s.name, MemberEpoch: -1}
	for _, name := range topics {
		g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: name, TopicID: s.ids[name], Partitions: []int32{0}})
	}
	return &kmsg.OffsetFetchRequest{RequireStable: true, Groups: []kmsg.OffsetFetchRequestGroup{g}}
}

// commitAs returns the result of a member that has joined.
func (s *session) commitAs(member string, generation int32) string {
	q := s.commit(s.name)
	q.MemberID, q.Generation = member, generation
	if failure := s.failure(s.send(q)); failure != "" {
		return "joined," + failure
	}
	return ok
}

// asClassicMember joins with Java's default assignors, calls meanwhile, commits and leaves.
func (s *session) asClassicMember(meanwhile func()) string {
	subscription := (&kmsg.ConsumerMemberMetadata{Version: 3, Topics: []string{s.name}, Generation: -1}).AppendTo(nil)
	join := &kmsg.JoinGroupRequest{Group: s.name, SessionTimeoutMillis: timeoutMillis, RebalanceTimeoutMillis: timeoutMillis, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription}, {Name: "cooperative-sticky", Metadata: subscription}}}
	joined := s.send(join).(*kmsg.JoinGroupResponse)
	if joined.ErrorCode == kerr.MemberIDRequired.Code {
		join.MemberID = joined.MemberID
		joined = s.send(join).(*kmsg.JoinGroupResponse)
	}
	if joined.ErrorCode != 0 {
		return errorText(joined.ErrorCode)
	}
	defer s.must(&kmsg.LeaveGroupRequest{Group: s.name, Members: []kmsg.LeaveGroupRequestMember{{MemberID: joined.MemberID}}})
	assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: s.name, Partitions: []int32{0}}}}
	s.must(&kmsg.SyncGroupRequest{Group: s.name, MemberID: joined.MemberID, Generation: joined.Generation, ProtocolType: joined.ProtocolType, Protocol: joined.Protocol,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: joined.MemberID, MemberAssignment: assignment.AppendTo(nil)}}})
	meanwhile()
	return s.commitAs(joined.MemberID, joined.Generation)
}

// asConsumerMember is asClassicMember with group.protocol=consumer.
func (s *session) asConsumerMember(meanwhile func()) string {
	q := &kmsg.ConsumerGroupHeartbeatRequest{Group: s.name, MemberID: s.newMember(), RebalanceTimeoutMillis: timeoutMillis,
		SubscribedTopicNames: []string{s.name}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
	var beat *kmsg.ConsumerGroupHeartbeatResponse
	s.until("an assignment", func() bool {
		beat = s.send(q).(*kmsg.ConsumerGroupHeartbeatResponse)
		q.MemberEpoch = beat.MemberEpoch
		return beat.ErrorCode != 0 || beat.Assignment != nil && len(beat.Assignment.Topics) > 0
	})
	if beat.ErrorCode != 0 {
		return errorText(beat.ErrorCode)
	}
	defer s.must(&kmsg.ConsumerGroupHeartbeatRequest{Group: s.name, MemberID: q.MemberID, MemberEpoch: leaveEpoch, RebalanceTimeoutMillis: -1})
	meanwhile()
	return s.commitAs(q.MemberID, q.MemberEpoch)
}

func (s *session) useShareGroup() {
	admin := s.asAdmin()
	reset := &kmsg.AlterShareGroupOffsetsRequest{GroupID: s.name, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: s.name, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 1}}}}}
	admin.send(s.deleteGroup()) // so that the user is its first member
	s.useConfig(kmsg.ConfigResourceTypeGroupConfig, offsetReset, "earliest")
	s.result("ShareMember", s.asShareMember(s.acquire))
	require.Equal(s.t, ok, admin.asShareMember(func(string) string {
		s.call(&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{s.name}})
		return ok
	}))
	s.call(reset)
	admin.must(reset)
	s.call(&kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: s.name}}})
	s.call(&kmsg.DeleteShareGroupOffsetsRequest{GroupID: s.name, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: s.name}}})
	admin.must(reset)
	s.callAs("DeleteShareGroup", s.deleteGroup())
	admin.must(reset)
}

// asShareMember joins, returns the result of work, and leaves.
func (s *session) asShareMember(work func(member string) string) string {
	q := &kmsg.ShareGroupHeartbeatRequest{GroupID: s.name, MemberID: s.newMember(), SubscribedTopicNames: []string{s.name}}
	defer s.send(&kmsg.ShareGroupHeartbeatRequest{GroupID: s.name, MemberID: q.MemberID, MemberEpoch: leaveEpoch})
	var beat *kmsg.ShareGroupHeartbeatResponse
	s.until("a share assignment", func() bool {
		beat = s.send(q).(*kmsg.ShareGroupHeartbeatResponse)
		q.MemberEpoch = beat.MemberEpoch
		return beat.ErrorCode != 0 || beat.Assignment != nil && len(beat.Assignment.TopicPartitions) > 0
	})
	if beat.ErrorCode != 0 {
		return errorText(beat.ErrorCode)
	}
	return work(q.MemberID)
}

// acquire fetches the first record, and accepts it with the request that closes the session.
func (s *session) acquire(member string) string {
	const accept = 1
	q := &kmsg.ShareFetchRequest{GroupID: &s.name, MemberID: &member, MaxWaitMillis: 500, MinBytes: 1, MaxBytes: 1 << 20, MaxRecords: 1, BatchSize: 1,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: s.id, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}}}}
	last := &kmsg.ShareAcknowledgeRequest{GroupID: &s.name, MemberID: &member, ShareSessionEpoch: leaveEpoch}
	var failure string
	s.until("a record of a share group", func() bool {
		fetched := s.send(q).(*kmsg.ShareFetchResponse)
		q.ShareSessionEpoch++
		failure = s.failure(fetched)
		for _, t := range fetched.Topics {
			for _, acquired := range t.Partitions[0].AcquiredRecords {
				batch := kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{FirstOffset: acquired.FirstOffset, LastOffset: acquired.LastOffset, AcknowledgeTypes: []int8{accept}}
				last.Topics = []kmsg.ShareAcknowledgeRequestTopic{{TopicID: s.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{
					{AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{batch}}}}}
			}
		}
		return failure != "" || last.Topics != nil
	})
	return cmp.Or(failure, s.failure(s.send(last)), ok)
}
