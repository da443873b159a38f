package kafka

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// With three partitions, two members cannot have equal totals, so every other assignor would move one.
func TestRangeKeepsEqualPartitionNumbersTogetherAlsoThroughAFailover(t *testing.T) {
	for _, begin := range setups {
		testenv.Run(t, func(t *testing.T) {
			g := begin(t).team("billing", 3)
			g.createTopic("payments", 3)
			for _, name := range []string{"a", "b"} {
				g.join(name, kgo.InstanceID(name), kgo.Balancers(kgo.RangeBalancer()), kgo.ConsumeTopics("orders", "payments"))
				testenv.Sleep(10 * time.Second)
			}
			g.awaitShares(map[string]int{"a": 2, "b": 1})
			before := g.describe().Partitions
			for n := range 3 {
				require.Equal(t, before[n].Owner, before[3+n].Owner)
			}
			g.failOver()
			for _, gateway := range g.gateways {
				gateway.restart()
			}
			testenv.Sleep(30 * time.Second)
			after := g.describe().Partitions
			for i := range after {
				before[i].Epoch++ // each member has joined once more
			}
			require.Equal(t, before, after)
		})
	}
}

// The names together are longer than a frame of the native protocol.
func TestPatternMatchesManyTopics(t *testing.T) {
	for i, topics := range []int{1000, protocol.MaxGroupTopics + 6} {
		testenv.Run(t, func(t *testing.T) {
			g := setups[i](t).team("billing", 1)
			for n := range topics - 1 {
				g.createTopic(fmt.Sprint("db.", strings.Repeat("x", 70), n), 1)
			}
			g.join("a", kgo.ConsumeRegex(), kgo.ConsumeTopics(`^db\.`, "^orders$"))
			g.flow()
			testenv.Sleep(5 * time.Second)
			before := g.describe()
			require.EqualValues(t, topics, before.Members[0].Owned)
			for _, gateway := range g.gateways {
				gateway.restart()
			}
			testenv.Sleep(10 * time.Second)
			g.flow()
			require.Equal(t, before.Granted, g.describe().Granted)
		})
	}
}

func TestRemovingAMemberNeedsNoRightsOnItsTopics(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.allowGroup("billing")
		e.createTopic("secret", 1)
		join := &protocol.GroupJoin{Member: 7, Instance: "one", Topics: []string{"secret"}}
		require.NoError(t, raw.Of(e.native).Ask(t.Context(), protocol.OpGroupJoin, "billing", join,
			&protocol.GroupPush{}))
		left, err := kadm.NewClient(e.franz(withPlain("ann", annsPassword))).LeaveGroup(t.Context(), kadm.LeaveGroup("billing").InstanceIDs("one"))
		require.NoError(t, err)
		info, err := e.native.DescribeGroup(t.Context(), "billing")
		require.NoError(t, err)
		require.NoError(t, left["one"].Err)
		require.Empty(t, info.Members)
	})
}

func TestDenialsNameTheGroupOrTheTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.allowGroup("billing")
		e.createTopic("secret", 1)
		e.allow("secret", protocol.RightWrite) // without any right, Metadata would refuse it, and JoinGroup leave it out
		g := &team{env: e.env, writer: e.franz(withPlain("ann", annsPassword))}
		for group, want := range map[string]*kerr.Error{"billing": kerr.TopicAuthorizationFailed, "other": kerr.GroupAuthorizationFailed} {
			topic := map[string]string{"billing": "secret", "other": "orders"}[group]
			for _, name := range []string{"range", "own"} {
				q := joinRequest(group, new("one"), topic)
				q.Protocols[0].Name = name
				require.Equal(t, want.Code, direct[*kmsg.JoinGroupResponse](g, q).ErrorCode)
			}
			committed := direct[*kmsg.OffsetCommitResponse](g, &kmsg.OffsetCommitRequest{Group: group, Generation: -1,
				Topics: []kmsg.OffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}}}})
			require.Equal(t, want.Code, committed.Topics[0].Partitions[0].ErrorCode)
			fetched := direct[*kmsg.OffsetFetchResponse](g, &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: group,
				Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: topic, Partitions: []int32{0}}}}}})
			require.Equal(t, want.Code, fetched.Groups[0].Topics[0].Partitions[0].ErrorCode)
		}
	})
}

func TestMembersVoteAmongTheirCommonAssignors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 4)
		ranges, turns, sticky := kgo.RangeBalancer(), kgo.RoundRobinBalancer(), kgo.StickyBalancer()
		with := func(name string, list ...kgo.GroupBalancer) string {
			g.join(name, kgo.Balancers(list...))
			testenv.Sleep(10 * time.Second)
			return direct[*kmsg.DescribeGroupsResponse](g, &kmsg.DescribeGroupsRequest{Groups: []string{g.name}}).Groups[0].Protocol
		}
		require.Equal(t, "range", with("a", ranges, turns, sticky))
		require.Equal(t, "range", with("b", turns, ranges, sticky), "a tie")
		require.Equal(t, "roundrobin", with("c", turns, sticky, ranges))
		require.Equal(t, "sticky", with("d", sticky), "the only common one")
		require.Equal(t, "range", with("e", turns), "none in common")
	})
}
