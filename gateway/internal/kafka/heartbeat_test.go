package kafka

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/test/testenv"
)

type (
	heartbeat  = kmsg.ConsumerGroupHeartbeatRequest
	ownedTopic = kmsg.ConsumerGroupHeartbeatRequestTopic
)

// rawConsumer speaks the consumer protocol to the first gateway, and sends only what a test says.
type rawConsumer struct {
	*team
	id       string
	epoch    int32
	assigned []kmsg.ConsumerGroupHeartbeatRequestTopic
}

func (g *team) raw(id string) *rawConsumer { return &rawConsumer{team: g, id: id} }

func (m *rawConsumer) beat(changes ...func(*heartbeat)) error {
	q := &heartbeat{Version: 1, Group: m.name, MemberID: m.id, MemberEpoch: m.epoch, RebalanceTimeoutMillis: -1}
	if m.epoch == epochJoin {
		q.RebalanceTimeoutMillis, q.SubscribedTopicNames, q.Topics = 20_000, []string{"orders"}, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	}
	for _, change := range changes {
		change(q)
	}
	r := m.socket().ask(q).(*kmsg.ConsumerGroupHeartbeatResponse)
	if r.ErrorCode != 0 {
		return kerr.ErrorForCode(r.ErrorCode)
	}
	require.Less(m.t, r.MemberEpoch, int32(1<<24), "librdkafka would misread the member ID")
	m.id, m.epoch = *r.MemberID, r.MemberEpoch
	if r.Assignment != nil {
		m.assigned = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for _, t := range r.Assignment.Topics {
			m.assigned = append(m.assigned, kmsg.ConsumerGroupHeartbeatRequestTopic(t))
		}
	}
	return nil
}

func (m *rawConsumer) listing(q *heartbeat) { q.Topics = m.assigned }

func asInstance(q *heartbeat) { q.InstanceID = new("one") }

// receives sends a heartbeat, and another after a pause. It returns the partitions that the member is then to read.
func (m *rawConsumer) receives(changes ...func(*heartbeat)) (partitions []int32) {
	m.t.Helper()
	require.NoError(m.t, m.beat(changes...))
	testenv.Sleep(time.Second)
	require.NoError(m.t, m.beat())
	for _, t := range m.assigned {
		partitions = append(partitions, t.Partitions...)
	}
	return partitions
}

func (m *rawConsumer) commit(epoch, partition int32) error {
	r := m.socket().ask(&kmsg.OffsetCommitRequest{Version: 9, Group: m.name, MemberID: m.id, Generation: epoch,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: partition, Offset: 1}}}}})
	return kerr.ErrorForCode(r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

func (g *team) describeConsumers() kmsg.ConsumerGroupDescribeResponseGroup {
	return direct[*kmsg.ConsumerGroupDescribeResponse](g, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{g.name}}).Groups[0]
}

func (g *team) requireType(want string) {
	g.t.Helper()
	for _, kind := range []string{typeClassic, typeConsumer} {
		listed, err := kadm.NewClient(g.writer).ListGroupsByType(g.t.Context(), []string{kind})
		require.NoError(g.t, err)
		require.Equal(g.t, kind == want, slices.Contains(listed.Groups(), g.name), "listed as %s", kind)
	}
}

func TestConsumerProtocolTakesOverAGroupSurvivesFailuresAndGivesItBack(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g, manual := begin(t).team("billing", 6), kgo.DisableAutoCommit()
			classic := g.join("classic", manual)
			g.flow()
			a := g.join("a", manual, kgo.ServerSideBalancer())
			g.awaitShares(map[string]int{"classic": 3, "a": 3})
			g.flow()
			classic.Close()
			b := g.join("b", manual, kgo.ServerSideBalancer())
			g.awaitShares(map[string]int{"a": 3, "b": 3})
			for _, fail := range []func(){g.gateways[0].restart, g.failOver, g.gateways[len(g.gateways)-1].restart} {
				g.flow()
				fail()
				testenv.Sleep(8 * time.Second)
			}
			g.requireType(typeConsumer)
			g.join("classic", manual)
			g.awaitShares(map[string]int{"classic": 2, "a": 2, "b": 2})
			a.Close()
			b.Close()
			g.awaitShares(map[string]int{"classic": 6})
			g.flow()
			g.requireType(typeClassic)
			require.Equal(t, kerr.GroupIDNotFound.Code, g.describeConsumers().ErrorCode)
		})
	}
}

func TestConsumerProtocolMovesAPartitionOnlyWhenAListOmitsIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		g.publish()
		a, b := g.raw("a"), g.raw("b")
		require.Len(t, a.receives(), 2)
		both := *a
		require.Empty(t, b.receives())
		waiting := b.epoch
		kept := a.receives()[0]
		g.gateways[0].restart()
		require.NoError(t, a.commit(a.epoch, kept))
		require.Len(t, a.receives(both.listing), 1)
		require.Empty(t, b.receives())
		require.Equal(t, "Reconciling", g.describeConsumers().State)

		a.receives(a.listing)
		require.NoError(t, b.beat())
		moved := b.assigned[0].Partitions[0]
		require.NoError(t, a.commit(both.epoch, kept))
		require.Equal(t, kerr.StaleMemberEpoch, a.commit(both.epoch, moved))
		require.Equal(t, kerr.StaleMemberEpoch, b.commit(waiting, moved))
		require.Equal(t, kerr.StaleMemberEpoch, b.commit(-1, moved))
		require.NoError(t, a.commit(a.epoch, moved))
		require.EqualValues(t, uint64(protocol.NoStop), g.describe().Partitions[moved].Committed)
		fetch := &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: g.name, MemberID: &a.id, MemberEpoch: a.epoch + 1}}}
		require.Equal(t, kerr.StaleMemberEpoch.Code, direct[*kmsg.OffsetFetchResponse](g, fetch).Groups[0].ErrorCode)

		// b never learns of its partition, so it will not report giving it up.
		b.epoch = waiting
		require.Empty(t, b.receives(func(q *heartbeat) { q.SubscribedTopicNames = []string{} }))
		g.gateways[0].restart()
		require.Len(t, a.receives(a.listing), 2)
	})
}

func TestConsumerProtocolReleasesNothingForADelayedHeartbeat(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		a, b := g.raw("a"), g.raw("b")
		a.receives(func(q *heartbeat) { q.SubscribedTopicNames = []string{} })
		delayed := *a
		require.Len(t, a.receives(func(q *heartbeat) { q.SubscribedTopicNames = []string{"orders"} }), 2)
		a.receives(a.listing)
		require.Empty(t, b.receives())
		err := delayed.beat()
		require.Empty(t, b.receives(), "a still reads both partitions")
		require.Equal(t, kerr.FencedMemberEpoch, err)
		require.Len(t, a.receives(), 1)
	})
}

func TestConsumerProtocolLetsAMemberSeekAndCommitBackwards(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		m := g.join("a", kgo.ServerSideBalancer(), kgo.DisableAutoCommit())
		g.flow()
		g.flow()
		require.NoError(t, m.CommitUncommittedOffsets(t.Context()))
		require.NoError(t, m.CommitRecords(t.Context(), &kgo.Record{Topic: "orders", LeaderEpoch: -1}))
		require.EqualValues(t, 1, g.describe().Partitions[0].Committed)
		m.SetOffsets(map[string]map[int32]kgo.EpochOffset{"orders": {0: {Epoch: -1, Offset: 0}}})
		g.sent = append(g.sent, g.sent...)
		testenv.Sleep(2 * consumerInterval)
		g.flow()
		g.requireType(typeConsumer)
	})
}

func TestConsumerProtocolSplitsAJoinWhosePatternOverflowsAFrame(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 1)
			a := g.raw("a")
			require.Len(t, a.receives(), 1)
			epoch := a.epoch
			m := g.gateways[0].members.find(memberKey{group: g.name, id: consumerID(a.id)})
			m.locked(func() { // real partitions would be expensive
				for n := range int32(protocol.MaxGroupHeld - 1) {
					m.owned[partitionName{"deleted", n}] = 1
				}
			})
			topics := []string{"orders"}
			for i := range protocol.MaxGroupTopics - 1 {
				topics = append(topics, fmt.Sprintf("t%0*d", protocol.MaxName-1, i))
			}
			pattern := strings.Repeat("<", kafkawire.MaxPattern) // six bytes each in JSON
			a.receives(func(q *heartbeat) { q.SubscribedTopicNames, q.SubscribedTopicRegex = topics, &pattern })
			require.Equal(t, epoch, a.epoch)
			described := g.describeConsumers().Members[0]
			require.Equal(t, topics, described.SubscribedTopics)
			require.Equal(t, pattern, *described.SubscribedTopicRegex)
		})
	}
}

func TestConsumerProtocolFencesAMember(t *testing.T) {
	for name, test := range map[string]struct {
		cause func(*rawConsumer)
		want  error
	}{
		"silence": {func(*rawConsumer) { testenv.Sleep(consumerSession) }, kerr.UnknownMemberID},
		"an operator's seek": {func(m *rawConsumer) {
			_, err := m.native.SeekGroup(m.t.Context(), m.name, "orders", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
			require.NoError(m.t, err)
		}, kerr.FencedMemberEpoch},
		"an operator": {func(m *rawConsumer) {
			m.socket().ask(&kmsg.LeaveGroupRequest{Group: m.name, MemberID: m.id})
		}, kerr.UnknownMemberID},
		"the rebalance timeout": {func(m *rawConsumer) {
			m.raw("other").receives()
			m.receives()
			testenv.Sleep(20 * time.Second)
		}, kerr.UnknownMemberID},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				m := start(t).team("billing", 2).raw("a")
				m.publish()
				m.receives()
				require.NoError(t, m.commit(m.epoch, 0))
				test.cause(m)
				testenv.Sleep(time.Second)
				require.Equal(t, test.want, m.beat())
				require.Equal(t, kerr.UnknownMemberID, m.commit(m.epoch, 0))
				m.epoch = epochJoin
				m.receives()
			})
		})
	}
}

func TestConsumerProtocolKeepsAPatternAtTheCoordinator(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		m := g.raw("")
		require.Empty(t, m.receives(func(q *heartbeat) { q.Version, q.SubscribedTopicNames = 0, []string{} }))
		require.Empty(t, m.receives(func(q *heartbeat) { q.SubscribedTopicRegex = new("p|p-[0-9]") }))
		g.gateways[0].restart()
		m.receives()
		require.Len(t, g.describeConsumers().Members, 1)
		for _, topic := range []string{"p-1", "p-2", "p-3", "xp-1", "p-10"} {
			g.createTopic(topic, 1)
		}
		testenv.Sleep(matchInterval)
		require.Len(t, m.receives(), 3)
		require.NoError(t, g.native.DeleteTopic(t.Context(), "p-3"))
		require.Len(t, m.receives(), 2)
		m.receives(m.listing, func(q *heartbeat) { q.SubscribedTopicNames = []string{"p-2"} })
		g.gateways[0].restart()
		require.Len(t, m.receives(func(q *heartbeat) { q.SubscribedTopicRegex = new("") }), 1)
		require.Equal(t, []string{"p-2"}, g.describeConsumers().Members[0].SubscribedTopics)

		g.gateways[0].kill()
		g.failOver()
		g.gateways[0].restart()
		require.Equal(t, kerr.FencedMemberEpoch, m.beat(), "nobody has its subscription")
	})
}

func TestConsumerProtocolMatchesOnlyTopicsThatTheUserMayRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, login := startGuarded(t, false), withSCRAM("ann", annsPassword)
		e.createTopic("orders-secret", 1)
		e.allow("orders-secret", protocol.RightDescribe)
		g := e.teamOfAnn(login)
		g.join("a", login, kgo.ServerSideBalancer(), kgo.ConsumeRegex())
		g.flow()
		g.gateways[0].restart()
		testenv.Sleep(5 * time.Second)
		g.flow()
		require.Len(t, g.describeConsumers().Members[0].Assignment.TopicPartitions, 1)

		join := &heartbeat{Group: g.name, MemberID: "b", SubscribedTopicNames: []string{"orders-secret"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
		require.Equal(t, kerr.TopicAuthorizationFailed.Code, direct[*kmsg.ConsumerGroupHeartbeatResponse](g, join).ErrorCode)
		join.Group = "other"
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, direct[*kmsg.ConsumerGroupHeartbeatResponse](g, join).ErrorCode)
	})
}

func TestConsumerProtocolReplacesAStaticMemberOnlyAfterItHasStopped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.publish()
		direct[*kmsg.JoinGroupResponse](g, joinRequest(g.name, new("one"), "orders")) // a classic member gives no notice
		old, next, other := g.raw("old"), g.raw("next"), g.raw("other")
		require.Len(t, old.receives(asInstance), 1)
		zombie := *old
		g.gateways[0].restart()
		require.Equal(t, kerr.UnreleasedInstanceID, next.beat(asInstance))
		old.epoch = epochRelease
		require.NoError(t, old.beat(asInstance))
		require.Equal(t, kerr.FencedMemberEpoch, zombie.beat(asInstance))
		require.Equal(t, kerr.StaleMemberEpoch, zombie.commit(zombie.epoch, 0))
		require.Empty(t, other.receives())
		require.Len(t, next.receives(asInstance), 1)
		require.Equal(t, kerr.FencedInstanceID, zombie.beat(asInstance))
		require.Equal(t, kerr.UnknownMemberID, zombie.commit(zombie.epoch, 0))
	})
}

func TestConsumerProtocolRunsTheAssignorThatMembersName(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.createTopic("payments", 1)
		both := func(q *heartbeat) { q.SubscribedTopicNames = []string{"orders", "payments"} }
		a, b := g.raw("a"), g.raw("b")
		require.NoError(t, a.beat(both))
		require.Len(t, b.receives(both), 1)
		require.Equal(t, "uniform", g.describeConsumers().AssignorName)
		b.receives(func(q *heartbeat) { q.ServerAssignor = new("range") })
		described := g.describeConsumers()
		require.Equal(t, "range", described.AssignorName)
		require.NotEqual(t, 1, len(described.Members[0].TargetAssignment.TopicPartitions))
	})
}

func subscribeTo(topics ...string) func(*heartbeat) {
	return func(q *heartbeat) { q.SubscribedTopicNames = topics }
}

func TestUniformBalancesMembersWithDifferentTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 8)
		g.createTopic("payments", 8)
		a, b := g.raw("a"), g.raw("b")
		require.Len(t, a.receives(), 8)
		require.Len(t, b.receives(subscribeTo("orders", "payments")), 8)
		require.Len(t, a.receives(a.listing), 8)
	})
}

func TestConsumerProtocolRevokesOnlyATopicThatIsCreatedAgain(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 1)
			g.createTopic("payments", 2)
			m := g.raw("a")
			require.Len(t, m.receives(subscribeTo("orders", "payments")), 3)
			m.receives(m.listing)
			before := *m
			require.NoError(t, g.native.DeleteTopic(t.Context(), "orders"))
			g.createTopic("orders", 1)
			g.publish()
			testenv.Sleep(time.Second)
			require.NoError(t, m.commit(m.epoch, 0))

			payments := ownedTopic{TopicID: g.idOf("payments"), Partitions: []int32{0, 1}}
			for range 2 { // the client may still be reading at its old offset
				m.receives(before.listing)
				require.Equal(t, []ownedTopic{payments}, m.assigned)
				require.NoError(t, m.commit(m.epoch, 0))
			}
			revoking := m.epoch
			m.receives(m.listing)
			require.Equal(t, []ownedTopic{{TopicID: g.idOf("orders"), Partitions: []int32{0}}, payments}, m.assigned)
			require.Equal(t, kerr.StaleMemberEpoch, m.commit(revoking, 0))
			require.Zero(t, g.describe().Partitions[0].Committed, "an offset of the old topic was stored")
			require.NoError(t, m.commit(m.epoch, 0))
			require.EqualValues(t, 1, g.describe().Partitions[0].Committed)
		})
	}
}

func TestConsumerProtocolLetsFranzGoFollowATopicThatIsCreatedAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		g.join("a", kgo.ServerSideBalancer())
		g.flow()
		g.flow()
		require.NoError(t, g.native.DeleteTopic(t.Context(), "orders"))
		g.createTopic("orders", 2)
		g.writer = g.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for range 3 {
			g.publish()
		}
		g.awaitAll()
	})
}

func TestConsumerProtocolLimits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 1)
		g.limitMemory(4 << 20)
		pattern := func(text string) func(*heartbeat) { return func(q *heartbeat) { q.SubscribedTopicRegex = &text } }
		topics := func(n int) func(*heartbeat) {
			return func(q *heartbeat) {
				for i := range n - 1 {
					q.SubscribedTopicNames = append(q.SubscribedTopicNames, fmt.Sprint("t", i))
				}
			}
		}
		for _, id := range []string{"", "a\n", "\xff", strings.Repeat("a", kafkawire.MaxConsumerName+1), memberID(1).String()} {
			require.Equal(t, kerr.InvalidRequest, g.raw(id).beat())
		}
		a, b := g.raw("a"), g.raw("b")
		for _, text := range []string{"(", strings.Repeat("a", kafkawire.MaxPattern+1), strings.Repeat("a{999}b", 30)} {
			require.Equal(t, kerr.InvalidRegularExpression, a.beat(pattern(text)))
		}
		require.Equal(t, kerr.InvalidRequest, a.beat(topics(protocol.MaxGroupTopicsInParts+1)))
		largest := []func(*heartbeat){topics(protocol.MaxGroupTopicsInParts), pattern(strings.Repeat("<", kafkawire.MaxPattern))}
		require.NoError(t, a.beat(largest...))
		require.NoError(t, b.beat(largest...))
		require.Equal(t, kerr.GroupMaxSizeReached, g.raw("c").beat(topics(100)))
		testenv.Sleep(consumerSession + time.Second)
		require.Zero(t, g.usedMemory())
		require.NoError(t, g.raw("c").beat(topics(100)))
	})
}

func TestConsumerProtocolFallsBackInAGroupWithACustomAssignor(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g, own := start(t).team("billing", 2), renamed{kgo.RangeBalancer()}
		g.join("a", kgo.Balancers(own))
		g.flow()
		g.join("b", kgo.ServerSideBalancer(), kgo.Balancers(kgo.RangeBalancer(), own))
		g.awaitShares(map[string]int{"a": 1, "b": 1})
	})
}
