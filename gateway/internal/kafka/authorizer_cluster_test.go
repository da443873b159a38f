package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

func (g *guarded) giveAnn(rights access.Rights, on access.Resource, name string) {
	require.NoError(g.t, g.native.PutRule(g.t.Context(), access.Rule{Name: "ann", Resource: on, Pattern: name, Rights: rights}))
	g.cluster.Settle()
}

func (g *guarded) denyAnnOnGroup(rights access.Rights, name string) {
	require.NoError(g.t, g.native.PutRule(g.t.Context(), access.Rule{Deny: true, Name: "ann", Resource: access.ResourceGroup, Pattern: name, Rights: rights}))
	g.cluster.Settle()
}

func (g *guarded) nativeAnn() *client.Client {
	token, _, err := g.native.NewToken(g.t.Context(), "ann", time.Time{})
	require.NoError(g.t, err)
	g.cluster.Settle()
	return g.cluster.Client(client.Token(token))
}

func TestOffsetsNeedReadOrDescribe(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		ann := g.franz(withSCRAM("ann", annsPassword))
		either := []access.Rights{access.ACLRead, access.ACLDescribe}
		for _, onGroup := range either {
			for _, onTopic := range either {
				name := onGroup.String() + "-" + onTopic.String()
				g.createTopic(name, 3)
				require.NoError(t, g.native.CommitGroup(t.Context(), name, name, map[uint32]uint64{2: 0}))
				g.giveAnn(onGroup, access.ResourceGroup, name)
				g.giveAnn(onTopic, access.ResourceTopic, name)
				fetched := direct[*kmsg.OffsetFetchResponse](&team{env: g.env, writer: ann}, &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{
					{Group: name, Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: name, Partitions: []int32{2}}}}}})
				if p := fetched.Groups[0].Topics[0].Partitions[0]; name == "describe-read" { // GROUP_DESCRIBE hides that topic too
					require.Equal(t, kerr.TopicAuthorizationFailed.Code, p.ErrorCode)
				} else {
					require.Zero(t, p.Offset, name)
				}
			}
		}
	})
}

func TestDescribeOnTheClusterOnlyListsGroups(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		for _, name := range []string{"idle", "secret"} {
			require.NoError(t, g.native.CommitGroup(t.Context(), name, "orders", map[uint32]uint64{0: 0}))
		}
		require.Zero(t, direct[*kmsg.JoinGroupResponse](&team{env: g.env, writer: g.asRoot()}, joinRequest("busy", new("one"), "orders")).ErrorCode)
		g.giveAnn(access.KafkaACL|access.ACLDescribe, access.ResourceCluster, "")
		g.denyAnnOnGroup(access.ACLDescribe, "secret")
		admin := kadm.NewClient(g.franz(withSCRAM("ann", annsPassword)))
		listed, err := admin.ListGroups(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"busy", "idle"}, listed.Groups())
		require.Equal(t, "Stable", listed["busy"].State)

		fetched := direct[*kmsg.OffsetFetchResponse](&team{env: g.env, writer: g.franz(withSCRAM("ann", annsPassword))}, &kmsg.OffsetFetchRequest{
			Groups: []kmsg.OffsetFetchRequestGroup{{Group: "idle", Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "orders", Partitions: []int32{0}}}}}})
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, fetched.Groups[0].ErrorCode)
	})
}

func TestMemberGetsATopicWhenItsRightIsGranted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("secret", 2)
		g, one := e.teamOfAnn(withSCRAM("ann", annsPassword)), new("one")
		q := joinRequest(g.name, one, "orders", "secret")
		m := direct[*kmsg.JoinGroupResponse](g, q)
		require.NoError(t, g.beatAs(m, one))
		require.Len(t, g.describe().Partitions, 3)

		e.allow("secret", protocol.RightRead)
		require.Equal(t, kerr.RebalanceInProgress, g.beatAs(m, one))
		q.MemberID = m.MemberID
		require.NoError(t, g.beatAs(direct[*kmsg.JoinGroupResponse](g, q), one))
		require.Len(t, g.describe().Partitions, 5)
	})
}

func TestTheACLReadCreatesOnlyAShareGroupsQueue(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		g.allow("missing", protocol.RightRead)
		g.giveAnn(access.KafkaACL|access.ACLRead, access.ResourceGroup, "shared")
		g.giveAnn(access.KafkaACL|access.ACLRead, access.ResourceGroup, "denied")
		g.denyAnnOnGroup(access.ACLCreate, "denied")
		g.allowGroup("native")
		ann := g.nativeAnn()
		create := func(topic, name, deadLetters string, settings ...protocol.Setting) error {
			spec := &protocol.SubscriptionSpec{Name: name, From: protocol.Start, DeadLetter: deadLetters, Settings: settings}
			return raw.Of(ann).Ask(t.Context(), protocol.OpSubscriptionCreate, topic, spec,
				&protocol.SubscriptionInfo{})
		}
		const none = protocol.NoDeadLetter
		require.ErrorIs(t, create("orders", "native", none), protocol.Denied)
		require.ErrorIs(t, create("orders", "denied", none), protocol.Denied)
		require.ErrorIs(t, create("missing", "shared", none), protocol.Denied)
		require.ErrorIs(t, create("orders", "shared", ""), protocol.Denied)
		require.ErrorIs(t, create("orders", "shared", none, protocol.Setting{ID: protocol.SettingRetain, Value: 1}), protocol.Denied)
		require.NoError(t, create("orders", "shared", none))
	})
}

func TestTheACLDescribeConfigsShowsNoOffsets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false)
		g.createTopic("secret", 3)
		g.giveAnn(access.KafkaACL|access.KafkaDescribeConfigs, access.ResourceTopic, "secret")
		ours, err := kadm.NewClient(g.franz(withSCRAM("ann", annsPassword))).DescribeTopicConfigs(t.Context(), "secret")
		require.NoError(t, err)
		roots, err := kadm.NewClient(g.asRoot()).DescribeTopicConfigs(t.Context(), "secret")
		require.NoError(t, err)
		require.Equal(t, roots, ours)
		require.ErrorIs(t, raw.Of(g.nativeAnn()).Ask(t.Context(), protocol.OpTopicDescribe, "secret", nil, &protocol.TopicInfo{}), protocol.Denied)
	})
}
