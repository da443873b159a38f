package oracle

import (
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// member speaks the classic group protocol on its own connection. It sends nothing unless the scenario says so.
type member struct {
	*side
	assignor string
	topics   []string
	instance *string
	session  time.Duration

	id         string
	generation int32
	partitions int // how many it was assigned
}

func (s *side) member(assignor string, topics ...string) *member {
	return &member{side: s.other(), assignor: assignor, topics: topics, session: system.Patience}
}

func (m *member) join() *kmsg.JoinGroupResponse {
	subscription := kmsg.ConsumerMemberMetadata{Topics: m.topics}
	q := &kmsg.JoinGroupRequest{Version: 5, Group: m.group, MemberID: m.id, InstanceID: m.instance,
		SessionTimeoutMillis: int32(m.session.Milliseconds()), RebalanceTimeoutMillis: timeoutMillis,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: m.assignor, Metadata: subscription.AppendTo(nil)}}}
	r := m.ask(q).(*kmsg.JoinGroupResponse)
	m.id, m.generation = r.MemberID, r.Generation
	if code(r.ErrorCode).is(kerr.MemberIDRequired) {
		return m.join()
	}
	return r
}

// rebalance joins and syncs. As the leader, the member takes the whole topic.
func (m *member) rebalance() code {
	joined := m.join()
	if joined.ErrorCode != 0 {
		return code(joined.ErrorCode)
	}
	q := &kmsg.SyncGroupRequest{Version: 3, Group: m.group, MemberID: m.id, InstanceID: m.instance, Generation: m.generation}
	if joined.LeaderID == m.id {
		q.GroupAssignment = []kmsg.SyncGroupRequestGroupAssignment{{MemberID: m.id, MemberAssignment: m.wholeTopic()}}
	}
	r := m.ask(q).(*kmsg.SyncGroupResponse)
	m.partitions = 0
	if len(r.MemberAssignment) > 0 {
		var assignment kmsg.ConsumerMemberAssignment
		require.NoError(m.t, assignment.ReadFrom(r.MemberAssignment))
		for _, topic := range assignment.Topics {
			m.partitions += len(topic.Partitions)
		}
	}
	return code(r.ErrorCode)
}

func (m *member) wholeTopic() []byte {
	var assignment kmsg.ConsumerMemberAssignment
	if len(m.topics) > 0 {
		topic := kmsg.ConsumerMemberAssignmentTopic{Topic: m.topic}
		for _, p := range m.metadata(false).Partitions {
			topic.Partitions = append(topic.Partitions, p.Partition)
		}
		assignment.Topics = append(assignment.Topics, topic)
	}
	return assignment.AppendTo(nil)
}

// settle rebalances until the member has a number of partitions.
func (m *member) settle(partitions int) *member {
	system.Await(m.t, "the assignment", func() bool {
		switch result := m.rebalance(); {
		case result.is(kerr.UnknownMemberID): // a short session on a busy machine
			m.id = ""
		case result.is(kerr.NotCoordinator) && m.session < system.Patience: // the gateway waits half a session for the broker
		case !result.is(kerr.RebalanceInProgress):
			m.must(result)
			return m.heartbeat() == 0 && m.partitions == partitions
		}
		return false
	})
	return m
}

func (m *member) heartbeat() code {
	q := &kmsg.HeartbeatRequest{Version: 4, Group: m.group, MemberID: m.id, InstanceID: m.instance, Generation: m.generation}
	return code(m.ask(q).(*kmsg.HeartbeatResponse).ErrorCode)
}

func (m *member) commit(partition int32, offset int64) code {
	q := m.commitRequest(partition, offset)
	q.MemberID, q.InstanceID, q.Generation = m.id, m.instance, m.generation
	return m.commitWith(q)
}

func (m *member) leave() code {
	q := &kmsg.LeaveGroupRequest{Version: 5, Group: m.group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: m.id, InstanceID: m.instance}}}
	r := m.ask(q).(*kmsg.LeaveGroupResponse)
	m.must(code(r.ErrorCode))
	return code(r.Members[0].ErrorCode)
}
