package oracle

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var shareAdminScenarios = []scenario{
	{name: "share heartbeats that are invalid", run: func(s *side) {
		topics := []string{s.topic}
		for _, q := range []kmsg.ShareGroupHeartbeatRequest{
			{MemberID: "m", SubscribedTopicNames: topics},
			{GroupID: s.group, SubscribedTopicNames: topics},
			{GroupID: s.group, MemberID: "m"},
			{GroupID: s.group, MemberID: "m", MemberEpoch: -2},
			{GroupID: s.group, MemberID: "m", SubscribedTopicNames: topics, RackID: new("")},
			{GroupID: s.group, MemberID: "m", SubscribedTopicNames: topics},
			{GroupID: s.group, MemberID: "m", MemberEpoch: 99},
			{GroupID: s.group, MemberID: "other", MemberEpoch: 1},
			{GroupID: s.group, MemberID: "other", MemberEpoch: -1},
		} {
			q.Version = 1
			s.note(code(s.ask(&q).(*kmsg.ShareGroupHeartbeatResponse).ErrorCode))
		}
	}},
	{name: "share group from its first member to its deletion", run: func(s *side) {
		s.createForShareAdmin(2)
		s.noteShareGroup()
		s.note(s.deleteShareOffsets(), s.shareStart())
		s.enterShareGroup(2)
		s.noteShareGroup()
		s.note(s.deleteGroup(), s.deleteShareOffsets(), s.resetShare(0, 0))
		s.note(s.sendShareHeartbeat(-1).MemberEpoch)
		s.noteShareGroup()
		s.note(s.deleteGroup(), s.deleteGroup())
		s.noteShareGroup()
	}},
	{name: "share offsets", run: func(s *side) {
		s.createForShareAdmin(1)
		s.publish("a", "b", "c")
		s.note(s.resetShare(0, 1), s.shareStart())
		s.note(s.resetShare(7, 0), s.resetShare(0, 3), s.shareStart())
		s.noteShareGroup()
		s.note(s.deleteShareOffsets(), s.shareStart())
	}},
	{name: "share reset of a new group that omits a partition", run: func(s *side) {
		s.createForShareAdmin(2)
		s.publish("a", "b", "c")
		s.must(s.resetShare(1, 0))
		s.enterShareGroup(2)
		s.note(s.shareStart())
	}},
	{name: "share member in a consumer group", run: func(s *side) {
		s.createForShareAdmin(1)
		s.must(s.commit(0, 0))
		s.note(code(s.sendShareHeartbeat(0, s.topic).ErrorCode), s.resetShare(0, 0))
		s.noteShareGroup()
	}},
	{name: "share configs", run: func(s *side) {
		s.note(s.setGroupConfig("nonsense", "1"), s.setGroupConfig("share.auto.offset.reset", "none"), s.setGroupConfig("share.delivery.count.limit", "0"))
		names := []string{"share.auto.offset.reset", "share.delivery.count.limit", "share.heartbeat.interval.ms", "share.isolation.level",
			"share.partition.max.record.locks", "share.record.lock.duration.ms", "share.renew.acknowledge.enable", "share.session.timeout.ms"}
		s.must(s.setGroupConfig(names[0], "by_duration:PT1H"))
		system.Await(s.t, "the config", func() bool { return s.groupConfig(names[0]).Source == kmsg.ConfigSourceGroupConfig })
		for _, name := range names {
			s.note(*s.groupConfig(name).Value)
		}
	}},
	{
		name: "share configs that are missing",
		run:  func(s *side) { s.note(s.setGroupConfig("share.renew.acknowledge.enable", "false")) },
		row:  "group configs other than", kafka: "ok", gateway: "INVALID_CONFIG",
	},
	{
		name: "share configs with long locks",
		run:  func(s *side) { s.note(s.setGroupConfig("share.record.lock.duration.ms", "3600000")) },
		row:  "the ranges of group configs", kafka: "INVALID_CONFIG", gateway: "ok",
	},
	{
		name: "share offset beyond the end",
		run: func(s *side) {
			s.createForShareAdmin(1)
			s.must(s.resetShare(0, 0))
			s.note(s.resetShare(0, 2))
			k := s.taker("A")
			s.note(k.send(k.request(1)))
			for _, value := range []string{"a", "b", "c"} {
				s.publish(value)
			}
			s.note(k.take(1))
		},
		row: "a share group's reset beyond the end", kafka: "ok; []; [2#1]", gateway: "OFFSET_OUT_OF_RANGE; []; [0#1]",
	},
	{
		name: "share group without members and offsets",
		run: func(s *side) {
			s.must(code(s.sendShareHeartbeat(0, s.topic).ErrorCode))
			s.must(code(s.sendShareHeartbeat(-1).ErrorCode))
			s.note(s.deleteGroup())
		},
		row: "a share group without members", kafka: "ok", gateway: "GROUP_ID_NOT_FOUND",
	},
	{
		name: "share group and consumers under its ID",
		run: func(s *side) {
			s.createForShareAdmin(1)
			s.must(code(s.sendShareHeartbeat(0, s.topic).ErrorCode))
			s.note(s.commit(0, 0))
			join := &kmsg.JoinGroupRequest{Version: 5, Group: s.group, SessionTimeoutMillis: 10_000, ProtocolType: "connect", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "a"}}}
			s.note(code(s.ask(join).(*kmsg.JoinGroupResponse).ErrorCode))
			beat := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: s.group, MemberID: "m", SubscribedTopicNames: []string{s.topic}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
			s.note(code(s.ask(beat).(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode))
		},
	},
}

func (s *side) sendShareHeartbeat(epoch int32, topics ...string) *kmsg.ShareGroupHeartbeatResponse {
	q := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: s.group, MemberID: "m", MemberEpoch: epoch, SubscribedTopicNames: topics}
	return s.ask(q).(*kmsg.ShareGroupHeartbeatResponse)
}

// enterShareGroup returns when a new member has all partitions of the topic. Kafka assigns each one only after it has
// initialized it, so the first assignment can be partial.
func (s *side) enterShareGroup(partitions int) {
	var epoch int32
	system.Await(s.t, "an assignment", func() bool {
		r := s.sendShareHeartbeat(epoch, s.topic)
		s.must(code(r.ErrorCode))
		epoch = r.MemberEpoch
		if r.Assignment == nil || len(r.Assignment.TopicPartitions) == 0 {
			return false
		}
		return len(r.Assignment.TopicPartitions[0].Partitions) == partitions
	})
}

func (s *side) noteShareGroup() {
	g := s.ask(&kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{s.group}}).(*kmsg.ShareGroupDescribeResponse).Groups[0]
	s.note(code(g.ErrorCode), g.GroupState, g.Assignor)
	for _, m := range g.Members {
		s.note(m.MemberID, m.ClientID, m.ClientHost, m.SubscribedTopicNames, slices.Sorted(slices.Values(m.Assignment.TopicPartitions[0].Partitions)))
	}
	for _, listed := range s.ask(&kmsg.ListGroupsRequest{Version: s.newest(kmsg.ListGroups), TypesFilter: []string{"Share"}}).(*kmsg.ListGroupsResponse).Groups {
		if listed.Group == s.group {
			s.note(listed.GroupType, listed.ProtocolType, listed.GroupState)
		}
	}
}

// shareStart returns the group's start offset in partition 0.
func (s *side) shareStart() int64 {
	g := s.describeShareOffsets()
	s.must(code(g.ErrorCode))
	return g.Topics[0].Partitions[0].StartOffset
}

// createForShareAdmin also waits until Kafka's coordinators have started and know the topic.
func (s *side) createForShareAdmin(partitions int32) {
	s.create(partitions)
	system.Await(s.t, "the share coordinator", func() bool {
		g := s.describeShareOffsets()
		return g.ErrorCode == 0 && g.Topics[0].TopicID != [16]byte{} && g.Topics[0].Partitions[0].ErrorCode == 0
	})
}

func (s *side) describeShareOffsets() kmsg.DescribeShareGroupOffsetsResponseGroup {
	q := &kmsg.DescribeShareGroupOffsetsRequest{Version: 1, Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{
		{GroupID: s.group, Topics: []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: s.topic, Partitions: []int32{0}}}}}}
	return s.ask(q).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
}

func (s *side) resetShare(partition int32, offset int64) code {
	q := &kmsg.AlterShareGroupOffsetsRequest{GroupID: s.group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: s.topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}}}}}
	r := s.ask(q).(*kmsg.AlterShareGroupOffsetsResponse)
	for _, t := range r.Topics {
		r.ErrorCode = cmp.Or(r.ErrorCode, t.Partitions[0].ErrorCode)
	}
	return code(r.ErrorCode)
}

func (s *side) deleteShareOffsets() code {
	q := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: s.group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: s.topic}}}
	r := s.ask(q).(*kmsg.DeleteShareGroupOffsetsResponse)
	for _, t := range r.Topics {
		r.ErrorCode = cmp.Or(r.ErrorCode, t.ErrorCode)
	}
	return code(r.ErrorCode)
}

func (s *side) setGroupConfig(name, value string) code {
	return s.alter(kmsg.ConfigResourceTypeGroupConfig, s.group, configChange{Name: name, Value: &value})
}

func (s *side) groupConfig(name string) kmsg.DescribeConfigsResponseResourceConfig {
	q := &kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: s.group, ConfigNames: []string{name}}}}
	r := s.ask(q).(*kmsg.DescribeConfigsResponse).Resources[0]
	s.must(code(r.ErrorCode))
	return r.Configs[0]
}
