package oracle

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

var groupScenarios = []scenario{
	{name: "a missing group", run: func(s *side) {
		s.note(s.describe(), s.deleteGroup())
	}},
	{name: "the life of a group", run: withEachAssignor(func(s *side, assignor string) {
		m := s.member(assignor, s.topic).settle(1)
		s.note(m.heartbeat(), m.commit(0, 0), s.describe())
		s.note(m.leave(), m.heartbeat(), m.commit(0, 0), s.describe())
	})},
	{name: "a static member is fenced", run: withEachAssignor(func(s *side, assignor string) {
		old, successor := s.member(assignor, s.topic), s.member(assignor, s.topic)
		old.instance, successor.instance = new("one"), new("one")
		old.settle(1)
		successor.settle(1)
		s.note(old.heartbeat(), old.commit(0, 0), successor.commit(0, 0))
	})},
	{name: "a member without topics", run: withEachAssignor(func(s *side, assignor string) {
		s.member(assignor).settle(0)
		s.note(s.describe(), s.deleteGroup())
	})},
	{name: "an expired member joins with its old ID", run: withEachAssignor(func(s *side, assignor string) {
		m := s.member(assignor, s.topic)
		m.session = 2 * time.Second
		m.settle(1)
		system.Await(s.t, "the expiry", func() bool { return len(s.describeGroups(s.group)[0].Members) == 0 })
		s.note(code(m.join().ErrorCode))
	})},
	{
		name: "a group that only commits",
		run: func(s *side) {
			s.create(1)
			s.note(s.commit(0, 0), s.describe())
		},
		row: "the protocol type of a group", kafka: "ok Empty type= assignor= members=0", gateway: "ok Empty type=consumer assignor= members=0",
	},
	{name: "the order of described groups", run: func(s *side) {
		for _, group := range s.describeGroups(s.group+"c", s.group+"a", s.group+"b") {
			s.note(group.Group)
		}
	}},
	{
		name: "a commit beside a member without topics",
		run: func(s *side) {
			s.create(1)
			s.member("range").settle(0)
			s.note(s.commit(0, 0))
		},
		row: "a member without topics", kafka: "UNKNOWN_MEMBER_ID", gateway: "ok",
	},
	{
		name: "no common assignor",
		run: func(s *side) {
			s.create(1)
			s.member("range", s.topic).settle(1)
			s.note(code(s.member("roundrobin", s.topic+"-other").join().ErrorCode))
		},
		row: "members without a common assignor", kafka: "INCONSISTENT_GROUP_PROTOCOL", gateway: "ok",
	},
	{
		name: "an old generation",
		run: func(s *side) {
			s.create(1)
			m := s.member("range", s.topic).settle(1)
			m.generation--
			s.note(m.heartbeat())
		},
		row: "generation", kafka: "ILLEGAL_GENERATION", gateway: "REBALANCE_IN_PROGRESS",
	},
}

// withEachAssignor creates the topic, and runs with an assignor of the broker and with one of the members.
func withEachAssignor(run func(s *side, assignor string)) func(*side) {
	return func(s *side) {
		s.create(1)
		for _, assignor := range []string{"range", "custom"} {
			s.group = s.topic + "-" + assignor
			run(s, assignor)
		}
	}
}

func (s *side) describeGroups(groups ...string) []kmsg.DescribeGroupsResponseGroup {
	q := &kmsg.DescribeGroupsRequest{Version: s.newest(kmsg.DescribeGroups), Groups: groups}
	return s.ask(q).(*kmsg.DescribeGroupsResponse).Groups
}

func (s *side) describe() string {
	g := s.describeGroups(s.group)[0]
	if g.ErrorCode != 0 {
		return code(g.ErrorCode).String()
	}
	return fmt.Sprintf("%s type=%s assignor=%s members=%d", g.State, g.ProtocolType, g.Protocol, len(g.Members))
}

func (s *side) deleteGroup() code {
	q := &kmsg.DeleteGroupsRequest{Version: 2, Groups: []string{s.group}}
	return code(s.ask(q).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode)
}
