package kafka

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// renamed is a standard balancer that the gateway takes for an application's own.
type renamed struct{ kgo.GroupBalancer }

func (renamed) ProtocolName() string { return "own" }

// wishes is a balancer that gives each member the partitions of "orders" which it names in its user data.
type wishes []byte

func (wishes) ProtocolName() string { return "wishes" }
func (wishes) IsCooperative() bool  { return false }

func (w wishes) JoinGroupMetadata(topics []string, _ map[string][]int32, _ int32) []byte {
	return (&kmsg.ConsumerMemberMetadata{Topics: topics, UserData: w}).AppendTo(nil)
}

func (wishes) ParseSyncAssignment(b []byte) (map[string][]int32, error) {
	return kgo.ParseConsumerSyncAssignment(b)
}

func (w wishes) MemberBalancer(members []kmsg.JoinGroupResponseMember) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	b, err := kgo.NewConsumerBalancer(w, members)
	return b, b.MemberTopics(), err
}

func (wishes) Balance(b *kgo.ConsumerBalancer, _ map[string]int32) kgo.IntoSyncAssignment {
	plan := b.NewPlan()
	b.EachMember(func(m *kmsg.JoinGroupResponseMember, meta *kmsg.ConsumerMemberMetadata) {
		for _, p := range meta.UserData {
			plan.AddPartition(m, "orders", int32(p))
		}
	})
	return plan
}

// joinWithoutAutoCommit starts a member that commits only when it rebalances. franz-go's periodic commit waits for a
// mutex during a join, which would stop the virtual time for which a classic join waits.
func (g *team) joinWithoutAutoCommit(name string, balancers kgo.Opt) *kgo.Client {
	return g.join(name, balancers, kgo.DisableAutoCommit())
}

// failOver crashes the groups' coordinator, and returns when another one runs.
func (e *env) failOver() {
	if e.cluster == nil {
		e.broker.Restart(true)
		return
	}
	coordinator := e.cluster.Leader("", 0)
	coordinator.Kill()
	e.cluster.Leader("", 0)
	coordinator.Start()
	e.cluster.Settle()
}

// The members commit only when they rebalance, so nothing is read twice only if their generation outlives each failure.
func TestOwnAssignorRunsInAMemberAndSurvivesFailures(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 6)
			a := g.joinWithoutAutoCommit("a", kgo.Balancers(wishes{3}))
			b := g.joinWithoutAutoCommit("b", kgo.Balancers(wishes{0, 1, 2, 4, 5}))
			g.flow()
			for _, fail := range []func(){g.failOver, g.gateways[0].restart, g.gateways[len(g.gateways)-1].restart} {
				fail()
				testenv.Sleep(15 * time.Second)
				g.flow()
			}
			g.awaitShares(map[string]int{"a": 1, "b": 5})
			name, _ := a.GroupMetadata()
			require.Equal(t, name, memberID(g.describe().Partitions[3].Owner).classic())

			seek := func() error {
				_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
				return err
			}
			require.ErrorIs(t, seek(), protocol.Exists)
			require.ErrorIs(t, g.native.CommitGroup(t.Context(), g.name, "orders", map[uint32]uint64{0: 0}), protocol.Fenced)
			transaction, err := (&txn.Request{Input: txn.Input{Name: g.name, Epoch: 1, From: 3, To: 4}}).Encode()
			require.NoError(t, err)
			for part := range txn.Parts(transaction) {
				require.ErrorContains(t, raw.Of(g.native).Ask(t.Context(), protocol.OpTransact, "orders", part, nil), "custom assignor")
			}
			g.createTopic("unread", 1)
			require.NoError(t, g.native.CommitGroup(t.Context(), g.name, "unread", map[uint32]uint64{0: 0}))
			require.Equal(t, []string{"/127.0.0.1", "/127.0.0.1"}, g.hosts())
			require.Equal(t, kerr.UnknownMemberID, g.commitAs(&kmsg.JoinGroupResponse{Generation: -1}, nil))
			require.ErrorContains(t, raw.Of(g.native).Ask(t.Context(), protocol.OpGroupJoin, g.name, &protocol.GroupJoin{Member: 1, Topics: []string{"orders"}}, &protocol.GroupPush{}), "custom assignor")
			a.Close()
			b.Close()
			require.NoError(t, seek())
			require.EqualValues(t, 4, g.describe().Partitions[0].Lag)
		})
	}
}

func TestOwnCooperativeAssignorReadsEachMessageOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, own := start(t).team("billing", 6), kgo.Balancers(renamed{kgo.CooperativeStickyBalancer()})
		a := g.joinWithoutAutoCommit("a", own)
		g.flow()
		g.joinWithoutAutoCommit("b", own)
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		a.Close()
		g.flow()
	})
}

func TestAssignorChangesOneProcessAtATime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, ranges := start(t).team("billing", 6), kgo.RangeBalancer()
		old := g.joinWithoutAutoCommit("old", kgo.Balancers(ranges))
		g.flow()
		require.Equal(t, kerr.InconsistentGroupProtocol.Code, g.socket().ask(workerJoin(g.name, nil)).(*kmsg.JoinGroupResponse).ErrorCode)
		g.joinWithoutAutoCommit("a", kgo.Balancers(wishes{0}, ranges))
		g.joinWithoutAutoCommit("b", kgo.Balancers(wishes{1, 2, 3, 4, 5}, ranges))
		g.awaitShares(map[string]int{"old": 2, "a": 2, "b": 2})
		g.flow()
		old.Close()
		g.awaitShares(map[string]int{"a": 1, "b": 5})
		g.flow()
		g.joinWithoutAutoCommit("old", kgo.Balancers(ranges))
		g.awaitShares(map[string]int{"old": 2, "a": 2, "b": 2})
		g.flow()
	})
}

func workerJoin(group string, metadata []byte) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{Version: 3, Group: group, SessionTimeoutMillis: 30_000, RebalanceTimeoutMillis: 60_000, ProtocolType: "connect",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "sessioned", Metadata: metadata}}}
}

func TestGroupOfAnotherTypeHasOneCoordinatorForAllGateways(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startCluster(t, 2).team("workers", 1)
		g.publish()
		one, two := g.socket(), (&env{t: t, gateways: g.gateways[1:]}).socket()
		large := bytes.Repeat([]byte{0xFF, 0, 1}, 100_000) // several frames of the native protocol
		one.send(workerJoin(g.name, []byte("small")))
		testenv.Sleep(100 * time.Millisecond)
		follower := two.ask(workerJoin(g.name, large)).(*kmsg.JoinGroupResponse)
		leader := one.receive(workerJoin(g.name, nil)).(*kmsg.JoinGroupResponse)
		require.Equal(t, leader.MemberID, follower.LeaderID)
		require.Empty(t, follower.Members)
		require.Equal(t, large, leader.Members[1].ProtocolMetadata)

		waits := &kmsg.SyncGroupRequest{Group: g.name, MemberID: follower.MemberID, Generation: follower.Generation}
		two.send(waits)
		testenv.Sleep(requestTimeout + time.Second)
		one.ask(&kmsg.SyncGroupRequest{Group: g.name, MemberID: leader.MemberID, Generation: leader.Generation,
			GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: follower.MemberID, MemberAssignment: large}}})
		require.Equal(t, large, two.receive(waits).(*kmsg.SyncGroupResponse).MemberAssignment)
		listed, err := kadm.NewClient(g.writer).ListGroups(t.Context())
		require.NoError(t, err)
		require.Equal(t, "connect", listed[g.name].ProtocolType)

		// The follower is silent from here on. The next coordinator must wait for it, and then fence it for good.
		g.failOver()
		require.NoError(t, g.commitAs(leader, nil))
		again := workerJoin(g.name, nil)
		again.MemberID = leader.MemberID
		next := g.socket().ask(again).(*kmsg.JoinGroupResponse)
		require.Equal(t, []any{leader.Generation + 1, 1}, []any{next.Generation, len(next.Members)})
		g.failOver()
		require.Equal(t, kerr.UnknownMemberID, g.commitAs(follower, nil))
		require.Equal(t, kerr.IllegalGeneration, g.commitAs(leader, nil))
		again.MemberID = follower.MemberID
		require.Equal(t, kerr.UnknownMemberID.Code, g.socket().ask(again).(*kmsg.JoinGroupResponse).ErrorCode)
	})
}

// The node still takes itself for the metadata leader, while the others may already be electing its successor.
func TestIsolatedCoordinatorConfirmsNoGeneration(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startCluster(t, 3)
		coordinator := e.cluster.Leader("", 0)
		s := (&env{t: t, gateways: e.gateways[coordinator.Index:]}).socket()
		m := s.ask(workerJoin("workers", nil)).(*kmsg.JoinGroupResponse)
		beat := &kmsg.HeartbeatRequest{Group: "workers", MemberID: m.MemberID, Generation: m.Generation}
		require.Zero(t, s.ask(beat).(*kmsg.HeartbeatResponse).ErrorCode)
		coordinator.Isolate()
		require.Equal(t, kerr.NotCoordinator.Code, s.ask(beat).(*kmsg.HeartbeatResponse).ErrorCode)
	})
}
