package oracle

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

type (
	consumerHeartbeat = kmsg.ConsumerGroupHeartbeatRequest
	ownedTopics       = []kmsg.ConsumerGroupHeartbeatRequestTopic
)

var consumerScenarios = []scenario{
	{name: "invalid consumer heartbeats", run: func(s *side) {
		for _, change := range []func(*consumerHeartbeat){
			func(q *consumerHeartbeat) { q.Group = "" },
			func(q *consumerHeartbeat) { q.MemberID = "" },
			func(q *consumerHeartbeat) { q.InstanceID = new("") },
			func(q *consumerHeartbeat) { q.RackID = new("") },
			func(q *consumerHeartbeat) { q.MemberEpoch = -2 },
			func(q *consumerHeartbeat) { q.MemberEpoch = -3 },
			func(q *consumerHeartbeat) { q.RebalanceTimeoutMillis = -1 },
			func(q *consumerHeartbeat) { q.SubscribedTopicNames = nil },
			func(q *consumerHeartbeat) { q.Topics = nil },
			func(q *consumerHeartbeat) { q.Topics = ownedTopics{{Partitions: []int32{0}}} },
			func(q *consumerHeartbeat) { q.ServerAssignor = new("roundrobin") },
			func(q *consumerHeartbeat) { q.SubscribedTopicRegex = new("(") },
		} {
			s.note(s.consumer("a").beat(change))
		}
	}},
	{name: "the life of a consumer group", run: func(s *side) {
		s.create(2)
		s.noteConsumers()
		m := s.consumer("a").await(2)
		s.noteConsumers()
		s.note(m.commitAt(m.epoch, 0), m.commitAt(m.epoch+1, 0), m.commitAt(-1, 0), m.fetchAt(m.epoch), m.fetchAt(m.epoch+1), s.deleteGroup())
		old := s.commitRequest(0, 0)
		old.MemberID, old.Generation = m.id, m.epoch
		s.note(s.commitWith(old))
		epoch := m.epoch
		s.note(m.beatAt(epoch+1), m.beatAt(-1), m.epoch, m.beatAt(epoch), m.commitAt(epoch, 0), m.fetchAt(epoch), m.beatAt(-1))
		s.note(m.commitAt(-1, 0), s.deleteGroup())
	}},
	{name: "consumers hand over a partition", run: func(s *side) {
		s.create(2)
		a := s.consumer("a").await(2)
		before := a.epoch
		b := s.consumer("b").await(0)
		kept := a.await(1).assigned[0].Partitions[0]
		s.note(a.epoch == before, a.commitAt(before, 1-kept), b.beat(), len(b.assigned))
		s.must(a.beat(func(q *consumerHeartbeat) { q.Topics = a.assigned }))
		b.await(1)
		s.note(a.commitAt(before, kept), a.commitAt(before, 1-kept))
		s.noteConsumers()
	}},
	{name: "a static consumer", run: func(s *side) {
		s.create(1)
		old, next := s.consumer("old"), s.consumer("next")
		old.instance, next.instance = new("one"), new("one")
		epoch := old.await(1).epoch
		s.note(next.beat(), old.beatAt(-2), old.epoch)
		next.await(1)
		s.note(old.beatAt(epoch), old.commitAt(epoch, 0))
		s.noteConsumers()
	}},
	{name: "a consumer with a pattern and range", run: func(s *side) {
		s.create(1)
		m := s.consumer("a")
		s.must(m.beat(func(q *consumerHeartbeat) {
			q.SubscribedTopicNames, q.SubscribedTopicRegex, q.ServerAssignor = nil, new(s.topic+"x?"), new("range")
		}))
		m.await(1)
		s.noteConsumers()
	}},
	{name: "a consumer's topic is created again", run: func(s *side) {
		s.create(1)
		m := s.consumer("a").await(1)
		s.must(s.deleteTopic())
		s.awaitDeletion()
		s.create(2)
		system.Await(s.t, "the new topic", func() bool {
			s.must(m.beat(func(q *consumerHeartbeat) { q.Topics = m.assigned }))
			return len(m.assigned) == 1 && len(m.assigned[0].Partitions) == 2
		})
		s.note("the member is not fenced")
	}},
	{
		name: "an empty consumer group",
		run: func(s *side) {
			s.create(1)
			s.must(s.consumer("a").await(1).beatAt(-1))
			s.note(s.listedType())
		},
		row: "the type of an empty group", kafka: "consumer", gateway: "classic",
	},
	{
		name: "DescribeGroups of a consumer group",
		run: func(s *side) {
			s.create(1)
			s.consumer("a").await(1)
			s.note(len(s.describeGroups(s.group)[0].Members))
		},
		row: "DescribeGroups for", kafka: "0", gateway: "1",
	},
	{
		name: "a consumer of a missing group",
		run:  func(s *side) { s.note(s.consumer("a").beatAt(1)) },
		row:  "a heartbeat of the consumer protocol", kafka: "GROUP_ID_NOT_FOUND", gateway: "UNKNOWN_MEMBER_ID",
	},
}

// consumer speaks the consumer protocol. It sends nothing unless the scenario says so.
type consumer struct {
	*side
	id       string
	instance *string
	epoch    int32
	assigned ownedTopics
}

func (s *side) consumer(id string) *consumer { return &consumer{side: s, id: id} }

func (m *consumer) beat(changes ...func(*consumerHeartbeat)) code {
	q := &consumerHeartbeat{Version: 1, Group: m.group, MemberID: m.id, InstanceID: m.instance, MemberEpoch: m.epoch, RebalanceTimeoutMillis: -1}
	if m.epoch == 0 {
		q.RebalanceTimeoutMillis, q.SubscribedTopicNames, q.Topics = timeoutMillis, []string{m.topic}, ownedTopics{}
	}
	for _, change := range changes {
		change(q)
	}
	r := m.ask(q).(*kmsg.ConsumerGroupHeartbeatResponse)
	if r.ErrorCode == 0 {
		m.epoch = r.MemberEpoch
	}
	if r.Assignment != nil {
		m.assigned = ownedTopics{}
		for _, t := range r.Assignment.Topics {
			m.assigned = append(m.assigned, kmsg.ConsumerGroupHeartbeatRequestTopic(t))
		}
	}
	return code(r.ErrorCode)
}

func (m *consumer) beatAt(epoch int32) code {
	m.epoch = epoch
	return m.beat()
}

// await sends heartbeats until the member is told to read so many partitions.
func (m *consumer) await(partitions int) *consumer {
	system.Await(m.t, "the assignment", func() bool {
		m.must(m.beat())
		n := 0
		for _, t := range m.assigned {
			n += len(t.Partitions)
		}
		return n == partitions
	})
	return m
}

func (m *consumer) commitAt(epoch, partition int32) code {
	q := m.commitRequest(partition, 0)
	q.Version, q.MemberID, q.Generation = 9, m.id, epoch
	return m.commitWith(q)
}

func (m *consumer) fetchAt(epoch int32) code {
	q := &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{Group: m.group, MemberID: &m.id, MemberEpoch: epoch}}}
	return code(m.ask(q).(*kmsg.OffsetFetchResponse).Groups[0].ErrorCode)
}

func (s *side) listedType() string {
	for _, g := range s.ask(&kmsg.ListGroupsRequest{Version: 5}).(*kmsg.ListGroupsResponse).Groups {
		if g.Group == s.group {
			return g.GroupType
		}
	}
	return "unlisted"
}

// noteConsumers notes the group's description without its state, which depends on timers.
func (s *side) noteConsumers() {
	g := s.ask(&kmsg.ConsumerGroupDescribeRequest{Version: 1, Groups: []string{s.group}}).(*kmsg.ConsumerGroupDescribeResponse).Groups[0]
	s.note(code(g.ErrorCode), g.AssignorName, s.listedType())
	slices.SortFunc(g.Members, func(a, b kmsg.ConsumerGroupDescribeResponseGroupMember) int {
		return cmp.Compare(a.MemberID, b.MemberID)
	})
	for _, m := range g.Members {
		s.note(m.MemberID, *cmp.Or(m.InstanceID, new("null")), m.ClientID, m.ClientHost, m.MemberType, m.SubscribedTopics, *cmp.Or(m.SubscribedTopicRegex, new("null")))
		for _, t := range slices.Concat(m.Assignment.TopicPartitions, m.TargetAssignment.TopicPartitions) {
			s.note(t.Topic, len(t.Partitions))
		}
	}
}
