package kafka

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// direct sends a request to the first gateway once, without the client's handling of its errors.
func direct[R kmsg.Response](g *team, q kmsg.Request) R {
	g.t.Helper()
	r, err := g.writer.SeedBrokers()[0].RetriableRequest(g.t.Context(), q)
	require.NoError(g.t, err)
	return r.(R)
}

func joinRequest(group string, instance *string, topics ...string) *kmsg.JoinGroupRequest {
	meta := kmsg.ConsumerMemberMetadata{Topics: topics}
	return &kmsg.JoinGroupRequest{Group: group, InstanceID: instance, SessionTimeoutMillis: 10_000, ProtocolType: consumerProtocol,
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: meta.AppendTo(nil)}}}
}

func (g *team) commitAs(m *kmsg.JoinGroupResponse, instance *string) error {
	r := direct[*kmsg.OffsetCommitResponse](g, &kmsg.OffsetCommitRequest{Group: g.name, MemberID: m.MemberID, Generation: m.Generation, InstanceID: instance,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}}}})
	return kerr.ErrorForCode(r.Topics[0].Partitions[0].ErrorCode)
}

func (g *team) beatAs(m *kmsg.JoinGroupResponse, instance *string) error {
	q := &kmsg.HeartbeatRequest{Group: g.name, MemberID: m.MemberID, Generation: m.Generation, InstanceID: instance}
	return kerr.ErrorForCode(direct[*kmsg.HeartbeatResponse](g, q).ErrorCode)
}

func TestGroupFencesAReplacedStaticMemberAndExpiresASilentOne(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, one := start(t).team("billing", 1), new("one")
		g.publish()
		old := direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, one, "orders", "missing"))
		require.NoError(t, g.commitAs(old, one))
		next := direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, one, "orders", "missing"))
		require.NoError(t, g.beatAs(next, one))
		require.Equal(t, kerr.FencedInstanceID, g.beatAs(old, one))
		require.Equal(t, kerr.FencedInstanceID, g.commitAs(old, one))
		again := joinRequest(g.name, one, "orders")
		again.MemberID = old.MemberID
		require.Equal(t, kerr.FencedInstanceID.Code, direct[*kmsg.JoinGroupResponse](g, again).ErrorCode)

		testenv.Sleep(11 * time.Second)
		require.Empty(t, g.describe().Members)
		require.Empty(t, g.gateways[0].members.byKey)
		require.Equal(t, kerr.UnknownMemberID, g.beatAs(next, one))
		require.Equal(t, kerr.UnknownMemberID, g.commitAs(next, one))
	})
}

func TestGroupRefusesACommitFromBeforeASeekAlsoAfterAGatewayRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, one := start(t).team("billing", 1), new("one")
		g.publish()
		m := direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, one, "orders"))
		g.gateways[0].restart()
		require.NoError(t, g.commitAs(m, one))
		_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
		require.NoError(t, err)
		testenv.Sleep(time.Second)
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(m, one))
		g.gateways[0].restart()
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(m, one))
		require.Zero(t, g.describe().Partitions[0].Committed)
	})
}

func TestGroupRemovesAMemberThatForgetsItsIDAfterARefusedCommit(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		s := g.socket()
		join := func() *kmsg.JoinGroupResponse {
			return s.ask(joinRequest(g.name, nil, "orders")).(*kmsg.JoinGroupResponse)
		}
		old := join()
		_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
		require.NoError(t, err)
		refused := s.ask(&kmsg.OffsetCommitRequest{Version: 2, Group: g.name, MemberID: old.MemberID, Generation: old.Generation,
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}}}})
		require.Equal(t, kerr.RebalanceInProgress.Code, refused.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		next := join()
		require.Len(t, g.describe().Members, 1)
		require.NoError(t, g.commitAs(next, nil))

		join()
		require.Len(t, g.describe().Members, 2, "members may share a connection")
	})
}

func TestGroupKeepsAMemberThatUsesItsIDAfterARefusedCommit(t *testing.T) {
	for _, heartbeat := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			g := start(t).team("billing", 1)
			g.publish()
			s := g.socket()
			m := s.ask(joinRequest(g.name, nil, "orders")).(*kmsg.JoinGroupResponse)
			commit := func(age int32) error {
				r := s.ask(&kmsg.OffsetCommitRequest{Version: 2, Group: g.name, MemberID: m.MemberID, Generation: m.Generation - age,
					Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}}}})
				return kerr.ErrorForCode(r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
			}
			require.Equal(t, kerr.RebalanceInProgress, commit(1))
			if heartbeat {
				r := s.ask(&kmsg.HeartbeatRequest{Group: g.name, MemberID: m.MemberID, Generation: m.Generation})
				require.Zero(t, r.(*kmsg.HeartbeatResponse).ErrorCode)
			} else {
				require.NoError(t, commit(0))
			}
			s.ask(joinRequest(g.name, nil, "orders"))
			require.Len(t, g.describe().Members, 2)
		})
	}
}

func TestGroupKnowsAMemberAfterItsGatewayAndItsCoordinatorFail(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 1)
			g.publish()
			m := g.socket().ask(joinRequest(g.name, nil, "orders")).(*kmsg.JoinGroupResponse)
			g.gateways[0].kill()
			if g.cluster == nil {
				g.broker.Restart(true)
			} else {
				coordinator := g.cluster.Leader("", 0)
				coordinator.Kill()
				g.cluster.Leader("", 0)
				coordinator.Start()
				g.cluster.Settle()
			}
			g.gateways[0].restart()
			require.Equal(t, kerr.RebalanceInProgress, g.beatAs(m, nil))
			require.NoError(t, g.commitAs(m, nil))
		})
	}
}

func TestGroupRefusesJoinsThatItCannotServe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		var many []string
		for i := range protocol.MaxGroupTopicsInParts + 1 {
			many = append(many, fmt.Sprint("t", i))
		}
		for _, c := range []struct {
			want   *kerr.Error
			change func(*kmsg.JoinGroupRequest)
		}{
			{kerr.MemberIDRequired, func(*kmsg.JoinGroupRequest) {}},
			{kerr.InvalidGroupID, func(q *kmsg.JoinGroupRequest) { q.Group = "a\n" }},
			{kerr.InconsistentGroupProtocol, func(q *kmsg.JoinGroupRequest) { q.ProtocolType = "" }},
			{kerr.InvalidRequest, func(q *kmsg.JoinGroupRequest) { q.InstanceID = new("a\n") }},
			{kerr.InvalidRequest, func(q *kmsg.JoinGroupRequest) { q.InstanceID = new(strings.Repeat("a", 201)) }},
			{kerr.InconsistentGroupProtocol, func(q *kmsg.JoinGroupRequest) { q.Protocols[0].Metadata = []byte{0, 0, 0x7f, 0, 0, 0} }},
			{kerr.InvalidSessionTimeout, func(q *kmsg.JoinGroupRequest) { q.SessionTimeoutMillis = 999 }},
			{kerr.InvalidRequest, func(q *kmsg.JoinGroupRequest) { q.Protocols[0].Name = strings.Repeat("a", 256) }},
			{kerr.UnknownMemberID, func(q *kmsg.JoinGroupRequest) { q.MemberID = "from another broker" }},
			{kerr.InvalidRequest, func(q *kmsg.JoinGroupRequest) { *q = *joinRequest(g.name, nil, many...) }},
		} {
			q := joinRequest(g.name, nil, "orders")
			c.change(q)
			require.Equal(t, c.want, kerr.ErrorForCode(direct[*kmsg.JoinGroupResponse](g, q).ErrorCode))
		}
		require.Empty(t, g.gateways[0].members.byKey)
	})
}

func TestGroupReportsAnErrorInsteadOfNoOffsetWithoutAQuorum(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startCluster(t, 1).team("billing", 1)
		g.publish()
		require.NoError(t, g.commitAs(&kmsg.JoinGroupResponse{Generation: -1}, nil))
		fetch := func() kmsg.OffsetFetchResponseGroup {
			return direct[*kmsg.OffsetFetchResponse](g, &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: g.name,
				Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "orders", Partitions: []int32{0, 7}}}}}}).Groups[0]
		}
		found := fetch().Topics[0].Partitions
		require.Equal(t, []int64{1, -1}, []int64{found[0].Offset, found[1].Offset})
		g.writer = g.franz(kgo.RequestTimeoutOverhead(time.Minute))
		g.cluster.Nodes[1].Kill()
		g.cluster.Nodes[2].Kill()
		testenv.Sleep(2 * time.Second)
		failed := fetch()
		require.Equal(t, []int16{kerr.NotCoordinator.Code, kerr.NotCoordinator.Code}, []int16{failed.ErrorCode, failed.Topics[0].Partitions[0].ErrorCode})
	})
}

func TestGroupClientThatPrefersTheNewProtocolFallsBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		g.join("a", kgo.ServerSideBalancer())
		g.flow()
	})
}

func TestGroupListsAreCompleteOrRefusedWhileAPartitionHasNoLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 1)
		e.createTopic("orders", 1, client.TopicReplicas(1))
		e.cluster.Settle()
		holder := e.cluster.Leader("orders", 0)
		e.publish(client.Message{})
		require.NoError(t, e.native.CommitGroup(t.Context(), "billing", "orders", map[uint32]uint64{0: 1}))
		ask := func() (*kmsg.ListGroupsResponse, *kmsg.OffsetFetchResponse, kmsg.DescribeGroupsResponseGroup) {
			s := e.socket()
			return s.ask(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse),
				s.ask(&kmsg.OffsetFetchRequest{Version: 7, Group: "billing"}).(*kmsg.OffsetFetchResponse),
				s.ask(&kmsg.DescribeGroupsRequest{Groups: []string{"billing"}}).(*kmsg.DescribeGroupsResponse).Groups[0]
		}
		holder.Kill()
		testenv.Sleep(10 * time.Second)
		list, offsets, group := ask()
		require.Equal(t, []int16{kerr.CoordinatorNotAvailable.Code, kerr.NotCoordinator.Code, kerr.NotCoordinator.Code},
			[]int16{list.ErrorCode, offsets.ErrorCode, group.ErrorCode})

		holder.Start()
		e.cluster.Settle()
		list, offsets, group = ask()
		require.Len(t, list.Groups, 1)
		require.Equal(t, []any{int64(1), "Empty"}, []any{offsets.Topics[0].Partitions[0].Offset, group.State})
	})
}

func (g *team) hosts() (hosts []string) {
	for _, m := range direct[*kmsg.DescribeGroupsResponse](g, &kmsg.DescribeGroupsRequest{Groups: []string{g.name}}).Groups[0].Members {
		hosts = append(hosts, m.ClientHost)
	}
	return hosts
}

func TestMemberHasItsRebalanceTimeoutToRejoin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		q := joinRequest(g.name, nil, "orders")
		q.Version, q.SessionTimeoutMillis, q.RebalanceTimeoutMillis = 3, 90_000, 390_000
		slow := g.socket().ask(q).(*kmsg.JoinGroupResponse)
		g.join("b", kgo.Dialer(dialFrom(netip.MustParseAddr("127.0.0.9"))))
		for range 7 { // longer than the broker's own 5 minutes
			testenv.Sleep(time.Minute)
			require.Equal(t, kerr.RebalanceInProgress, g.beatAs(slow, nil))
		}
		g.awaitShares(map[string]int{})
		require.ElementsMatch(t, []string{"/127.0.0.1", "/127.0.0.9"}, g.hosts())
		testenv.Sleep(time.Minute)
		require.Equal(t, kerr.UnknownMemberID, g.beatAs(slow, nil))
		g.awaitShares(map[string]int{"b": 2})
	})
}

func TestSlowMemberCanCommitBeyondAShortRebalanceTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		g.publish()
		q := joinRequest(g.name, nil, "orders")
		q.Version, q.SessionTimeoutMillis, q.RebalanceTimeoutMillis = 3, 90_000, 10_000
		slow := g.socket().ask(q).(*kmsg.JoinGroupResponse)
		g.join("b")
		for range 4 {
			testenv.Sleep(time.Minute)
			require.Equal(t, kerr.RebalanceInProgress, g.beatAs(slow, nil))
		}
		g.awaitShares(map[string]int{})
		require.NoError(t, g.commitAs(slow, nil))
	})
}

func TestLateHeartbeatDoesNotShortenTheNextRebalance(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		g.publish()
		q := joinRequest(g.name, nil, "orders")
		q.Version, q.SessionTimeoutMillis, q.RebalanceTimeoutMillis = 3, 90_000, 10_000
		member := g.socket().ask(q).(*kmsg.JoinGroupResponse)
		earlier := *member
		earlier.Generation--
		require.Equal(t, kerr.RebalanceInProgress, g.beatAs(&earlier, nil))
		for range 6 {
			testenv.Sleep(time.Minute)
			require.NoError(t, g.beatAs(member, nil))
		}
		g.join("b")
		testenv.Sleep(time.Minute)
		require.Equal(t, kerr.RebalanceInProgress, g.beatAs(member, nil))
		require.NoError(t, g.commitAs(member, nil))
	})
}

func TestGroupRefusesTheIDOfAnExpiredMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		q := joinRequest(g.name, nil, "orders")
		join := func() *kmsg.JoinGroupResponse { return g.socket().ask(q).(*kmsg.JoinGroupResponse) }
		q.MemberID = join().MemberID
		for range 3 {
			testenv.Sleep(6 * time.Second)
			g.gateways[0].restart()
			require.Zero(t, join().ErrorCode)
		}
		testenv.Sleep(11 * time.Second)
		require.Equal(t, kerr.UnknownMemberID.Code, join().ErrorCode)
	})
}

func TestGroupIsInUseByAMemberWithoutTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := start(t).socket()
		m := s.ask(joinRequest("idle", nil)).(*kmsg.JoinGroupResponse)
		q := &kmsg.DescribeGroupsRequest{Version: 6, Groups: []string{"missing", "idle"}}
		groups := s.ask(q).(*kmsg.DescribeGroupsResponse).Groups
		require.Equal(t, kerr.GroupIDNotFound.Code, groups[0].ErrorCode)
		require.Equal(t, []string{"Stable", "range", m.MemberID}, []string{groups[1].State, groups[1].Protocol, groups[1].Members[0].MemberID})
		q.Version = 5
		require.Zero(t, s.ask(q).(*kmsg.DescribeGroupsResponse).Groups[0].ErrorCode)
		deleted := s.ask(&kmsg.DeleteGroupsRequest{Groups: []string{"idle"}}).(*kmsg.DeleteGroupsResponse)
		require.Equal(t, kerr.NonEmptyGroup.Code, deleted.Groups[0].ErrorCode)

		other := s.ask(joinRequest("idle", nil)).(*kmsg.JoinGroupResponse)
		both := []kmsg.LeaveGroupRequestMember{{MemberID: m.MemberID}, {MemberID: other.MemberID}}
		left := s.ask(&kmsg.LeaveGroupRequest{Version: 3, Group: "idle", Members: both}).(*kmsg.LeaveGroupResponse)
		require.Equal(t, []int16{0, 0}, []int16{left.Members[0].ErrorCode, left.Members[1].ErrorCode})
	})
}

func TestSpentEpochIsNotOfferedAfterAFailedRelease(t *testing.T) {
	a, p := newAssignment(), partitionName{"orders", 0}
	grant := func(epoch uint32) {
		a.apply(&protocol.GroupPush{Assign: []protocol.GroupAssigned{{Topic: "orders", Items: []protocol.GroupStart{{Epoch: epoch}}}}})
		a.offer([]string{"orders"})
	}
	a.apply(&protocol.GroupPush{})
	grant(1)
	a.rejoin([]kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "orders", Partitions: []int32{0}}})
	require.Empty(t, a.release(), "a cooperative client keeps its position")

	a.rejoin(nil)
	require.Len(t, a.release(), 1)
	grant(1) // the coordinator repeats what the member does not claim
	require.Empty(t, a.offered)
	require.Len(t, a.release(), 1)
	grant(2)
	require.Equal(t, grants{p: 2}, a.offered)
}

// keepingFirstPartition makes a request that of a cooperative client which goes on reading orders/0.
func keepingFirstPartition(q *kmsg.JoinGroupRequest) *kmsg.JoinGroupRequest {
	meta := kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{"orders"},
		OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "orders", Partitions: []int32{0}}}}
	q.Protocols[0].Metadata = meta.AppendTo(nil)
	return q
}

func TestCommitForAKeptPartitionThatIsNotGrantedIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		g.socket().ask(joinRequest(g.name, nil, "orders")) // it owns the partition
		q := joinRequest(g.name, nil, "orders")
		m := g.socket().ask(q).(*kmsg.JoinGroupResponse)
		require.NoError(t, g.commitAs(m, nil), "it is dropped")

		q.MemberID = m.MemberID
		m = g.socket().ask(keepingFirstPartition(q)).(*kmsg.JoinGroupResponse)
		require.Zero(t, m.ErrorCode)
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(m, nil))
	})
}

// A released partition would count as another member's, and a commit for it would be acknowledged and dropped.
func TestCooperativeMemberHoldsItsPartitionsWhileItJoinsANewGateway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		q := joinRequest(g.name, nil, "orders")
		q.MemberID = g.socket().ask(q).(*kmsg.JoinGroupResponse).MemberID
		before := g.describe().Partitions[0].Epoch
		g.gateways[0].restart()

		m := g.socket().ask(keepingFirstPartition(q)).(*kmsg.JoinGroupResponse)
		require.Zero(t, m.ErrorCode)
		testenv.Sleep(time.Second)
		require.Equal(t, before, g.describe().Partitions[0].Epoch, "the client still reads the partition")
		require.Equal(t, kerr.RebalanceInProgress, g.commitAs(m, nil))
	})
}
