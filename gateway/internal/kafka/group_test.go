package kafka

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// team is a group that reads the topic "orders". It records what its members are given.
type team struct {
	*env
	name       string
	partitions int
	writer     *kgo.Client
	sent       []string

	mu      sync.Mutex
	read    []string
	holders map[int32]string // by partition
	lost    int              // partitions that members were told they had lost
}

func (e *env) team(name string, partitions int) *team {
	e.createTopic("orders", partitions)
	return &team{env: e, name: name, partitions: partitions, holders: map[int32]string{}, writer: e.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))}
}

// inEverySetup runs a test with eager and with cooperative members, standalone and on three nodes with two gateways.
func inEverySetup(t *testing.T, test func(t *testing.T, g *team, balancer kgo.Opt)) {
	for _, nodes := range soak.Layouts(1, 3) {
		for _, balancer := range []kgo.GroupBalancer{kgo.CooperativeStickyBalancer(), kgo.RangeBalancer()} {
			t.Run(fmt.Sprintf("%d nodes %s", nodes, balancer.ProtocolName()), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					if nodes == 1 {
						test(t, start(t).team("billing/eu", 6), kgo.Balancers(balancer))
					} else {
						test(t, startCluster(t, 2).team("billing/eu", 6), kgo.Balancers(balancer))
					}
				})
			})
		}
	}
}

// join starts a franz-go member. It fails the test if it is given a partition that another one holds.
func (g *team) join(name string, options ...kgo.Opt) *kgo.Client {
	drop := func(partitions []int32) {
		g.mu.Lock()
		defer g.mu.Unlock()
		maps.DeleteFunc(g.holders, func(p int32, holder string) bool { return holder == name && slices.Contains(partitions, p) })
	}
	c := g.franz(append([]kgo.Opt{kgo.ClientID(name), kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("orders"),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, assigned map[string][]int32) {
			g.mu.Lock()
			defer g.mu.Unlock()
			for _, p := range assigned["orders"] {
				if other := g.holders[p]; other != "" {
					g.t.Errorf("%s got partition %d, which %s holds", name, p, other)
				}
				g.holders[p] = name
			}
		}),
		kgo.OnPartitionsRevoked(func(ctx context.Context, c *kgo.Client, revoked map[string][]int32) {
			if err := c.CommitUncommittedOffsets(ctx); err != nil {
				g.t.Logf("%s cannot commit: %v", name, err)
			}
			drop(revoked["orders"])
		}),
		kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
			drop(lost["orders"])
			g.mu.Lock()
			defer g.mu.Unlock()
			g.lost += len(lost["orders"])
		})}, options...)...)
	go func() {
		for fetches := (kgo.Fetches{}); !fetches.IsClientClosed(); {
			fetches = c.PollFetches(context.Background())
			fetches.EachRecord(func(r *kgo.Record) { g.note(r.Value) })
		}
	}()
	return c
}

// joinNative starts a member of the Go client.
func (g *team) joinNative() (leave func()) {
	member, err := g.native.JoinGroup(g.name, []string{"orders"})
	require.NoError(g.t, err)
	ctx, cancel := context.WithCancel(g.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for batch, err := range member.Batches(ctx) {
			if err != nil {
				return
			}
			for r := range batch.Records() {
				g.note(r.Value)
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

func (g *team) note(value []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.read = append(g.read, string(value))
}

// await lets time pass until a condition holds under mu. The limit is below the members' session of 45 s, so nothing here
// waits for one to expire.
func (g *team) await(what string, done func() bool) {
	g.t.Helper()
	for range 300 {
		g.mu.Lock()
		ok := done()
		g.mu.Unlock()
		if ok {
			return
		}
		testenv.Sleep(100 * time.Millisecond)
	}
	g.t.Fatalf("waited in vain for %s; holders %v, read %d of %d", what, g.holders, len(g.read), len(g.sent))
}

// awaitShares waits until the Kafka members hold so many partitions each.
func (g *team) awaitShares(want map[string]int) {
	g.t.Helper()
	g.await(fmt.Sprint("the shares ", want), func() bool {
		got := map[string]int{}
		for _, holder := range g.holders {
			got[holder]++
		}
		return maps.Equal(got, want)
	})
}

// publish writes a new value to each partition.
func (g *team) publish() {
	g.t.Helper()
	for p := range int32(g.partitions) {
		g.sent = append(g.sent, fmt.Sprint(len(g.sent)))
		r := &kgo.Record{Topic: "orders", Partition: p, Value: []byte(g.sent[len(g.sent)-1])}
		require.NoError(g.t, g.writer.ProduceSync(g.t.Context(), r).FirstErr())
	}
}

func (g *team) awaitAll() {
	g.t.Helper()
	g.await("every message", func() bool {
		return !slices.ContainsFunc(g.sent, func(value string) bool { return !slices.Contains(g.read, value) })
	})
}

// flow publishes, and checks that everything so far was read exactly once.
func (g *team) flow() {
	g.t.Helper()
	g.publish()
	g.awaitAll()
	g.mu.Lock()
	defer g.mu.Unlock()
	require.ElementsMatch(g.t, g.sent, g.read)
	require.Zero(g.t, g.lost)
}

func (g *team) describe() protocol.GroupInfo {
	info, err := g.native.DescribeGroup(g.t.Context(), g.name)
	require.NoError(g.t, err)
	return info
}

func TestGroupSharesPartitionsWithAGoMemberAndReadsEachMessageOnce(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		a := g.join("a", balancer)
		g.flow()
		b := g.join("b", balancer)
		g.publish()
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		leave := g.joinNative()
		g.awaitShares(map[string]int{"a": 2, "b": 2})
		g.flow()
		a.Close()
		g.awaitShares(map[string]int{"b": 3})
		g.flow()
		leave()
		g.awaitShares(map[string]int{"b": 6})
		g.flow()
		b.Close()

		g.publish()
		info := g.describe()
		require.Empty(t, info.Members)
		require.Len(t, info.Partitions, 6)
		for _, p := range info.Partitions {
			require.EqualValues(t, 1, p.Lag)
		}
		g.join("c", balancer)
		g.flow()
	})
}

// The members never commit by a timer here, so the commits of their rebalance must pass through the new gateway.
func TestGroupKeepsItsPartitionsAndPositionsWhenGatewaysRestart(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		soon := kgo.MetadataMaxAge(5 * time.Second) // a client must know that one gateway is back before the other fails
		g.join("a", balancer, kgo.DisableAutoCommit(), soon)
		g.join("b", balancer, kgo.DisableAutoCommit(), soon)
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		before := g.describe()
		for _, gateway := range g.gateways {
			gateway.kill()
			if len(g.gateways) > 1 {
				testenv.Sleep(10 * time.Second)
				g.flow()
			}
			gateway.restart()
			testenv.Sleep(10 * time.Second)
			g.flow()
		}
		testenv.Sleep(time.Minute)
		g.flow()
		for i, p := range g.describe().Partitions { // an eager member's rejoin raises the epochs
			require.Equal(t, before.Partitions[i].Owner, p.Owner)
		}
	})
}

func TestGroupKeepsItsPositionsWhenBrokersRestart(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		g.join("a", balancer, kgo.DisableAutoCommit())
		g.join("b", balancer, kgo.DisableAutoCommit())
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		if g.cluster == nil {
			g.broker.Restart(true)
		} else {
			for _, n := range g.cluster.Nodes {
				n.Kill()
				testenv.Sleep(15 * time.Second)
				g.flow()
				n.Start()
				g.cluster.Settle()
			}
		}
		g.flow()
		g.join("c", balancer)
		g.awaitShares(map[string]int{"a": 2, "b": 2, "c": 2})
		g.flow()
	})
}

func TestGroupFollowsATopicThatGrowsOrIsCreatedAgain(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		g.join("a", balancer)
		g.join("b", balancer)
		g.flow()
		_, err := g.native.AlterTopic(t.Context(), "orders", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 8}})
		require.NoError(t, err)
		g.partitions, g.writer = 8, g.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
		g.awaitShares(map[string]int{"a": 4, "b": 4})
		g.flow()

		require.NoError(t, g.native.DeleteTopic(t.Context(), "orders"))
		g.createTopic("orders", 8)
		g.writer = g.franz(kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for range 3 {
			g.publish()
		}
		g.awaitAll() // until its next heartbeat a member reads the new topic at its old offsets, so some come twice
	})
}

func TestGroupReadsAgainAfterASeek(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		g.join("a", balancer, kgo.DisableAutoCommit())
		g.flow()
		_, err := g.native.SeekGroup(t.Context(), g.name, "orders", []protocol.OffsetsItem{{Partition: 2, Position: protocol.Start}}, false)
		require.NoError(t, err)
		g.sent = append(g.sent, "2")
		g.await("the message again", func() bool { return len(g.read) == 7 })
		g.flow()
	})
}

func TestGroupWaitsForATopicWithoutCreatingIt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := start(t).team("billing", 2)
		require.NoError(t, g.native.DeleteTopic(t.Context(), "orders"))
		g.join("a")
		testenv.Sleep(10 * time.Second)
		_, err := g.native.DescribeTopic(t.Context(), "orders")
		require.ErrorIs(t, err, protocol.UnknownTopic)
		g.createTopic("orders", 2)
		g.flow()
	})
}

func TestGroupKeepsThePartitionsOfAStaticMemberAcrossItsRestart(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		a := g.join("a", balancer, kgo.InstanceID("one"))
		g.join("b", balancer, kgo.InstanceID("two"))
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		before := g.describe()
		a.Close()
		testenv.Sleep(10 * time.Second)
		g.awaitShares(map[string]int{"b": 3})
		a = g.join("a", balancer, kgo.InstanceID("one"))
		g.awaitShares(map[string]int{"a": 3, "b": 3})
		g.flow()
		require.Equal(t, before.Moves, g.describe().Moves)

		a.Close()
		left, err := kadm.NewClient(g.writer).LeaveGroup(t.Context(), kadm.LeaveGroup(g.name).InstanceIDs("one", "three"))
		require.NoError(t, err)
		require.NoError(t, left["one"].Err)
		require.ErrorIs(t, left["three"].Err, kerr.UnknownMemberID)
		g.awaitShares(map[string]int{"b": 6})
		g.flow()
	})
}

func TestGroupAdministration(t *testing.T) {
	inEverySetup(t, func(t *testing.T, g *team, balancer kgo.Opt) {
		ctx, admin := t.Context(), kadm.NewClient(g.franz())
		at := func(offset int64) (o kadm.Offsets) {
			o.AddOffset("orders", 1, offset, -1)
			return o
		}
		a := g.join("a", balancer, kgo.InstanceID("one"))
		g.flow()
		require.NoError(t, admin.CommitAllOffsets(ctx, "manual", at(1)))

		listed, err := admin.ListGroups(ctx)
		require.NoError(t, err)
		require.Equal(t, []string{g.name, "manual"}, listed.Groups())
		listed, err = admin.ListGroups(ctx, "Empty")
		require.NoError(t, err)
		require.Equal(t, []string{"manual"}, listed.Groups())
		described, err := admin.DescribeGroups(ctx, g.name, "manual", "unknown")
		require.NoError(t, err)
		require.Equal(t, []string{"Stable", "Empty", "Dead"}, []string{described[g.name].State, described["manual"].State, described["unknown"].State})
		member := described[g.name].Members[0]
		require.Equal(t, []string{"a", "one"}, []string{member.ClientID, *member.InstanceID})
		require.Len(t, described.AssignedPartitions()["orders"], 6)

		require.ErrorIs(t, admin.CommitAllOffsets(ctx, g.name, at(0)), kerr.UnknownMemberID)
		_, err = admin.DeleteGroup(ctx, g.name)
		require.ErrorIs(t, err, kerr.NonEmptyGroup)
		deleted, err := admin.DeleteOffsets(ctx, g.name, kadm.TopicsSet{"orders": {4: {}}})
		require.NoError(t, err)
		require.ErrorIs(t, deleted["orders"][4], kerr.GroupSubscribedToTopic)

		a.Close()
		_, err = admin.LeaveGroup(ctx, kadm.LeaveGroup(g.name).InstanceIDs("one"))
		require.NoError(t, err)
		require.NoError(t, admin.CommitAllOffsets(ctx, g.name, at(0)))
		lags, err := admin.Lag(ctx, g.name)
		require.NoError(t, err)
		require.Len(t, lags[g.name].Lag["orders"], 6)
		require.EqualValues(t, 1, lags[g.name].Lag.Total())

		deleted, err = admin.DeleteOffsets(ctx, g.name, kadm.TopicsSet{"orders": {4: {}, 9: {}}})
		require.NoError(t, err)
		require.Equal(t, map[int32]error{4: nil, 9: kerr.UnknownTopicOrPartition}, deleted["orders"])
		offsets, err := admin.FetchOffsets(ctx, g.name)
		require.NoError(t, err)
		require.ElementsMatch(t, []int32{0, 1, 2, 3, 5}, slices.Collect(maps.Keys(offsets["orders"])))

		_, err = admin.DeleteGroup(ctx, g.name)
		require.NoError(t, err)
		offsets, err = admin.FetchOffsets(ctx, g.name)
		require.NoError(t, err)
		require.Empty(t, offsets)
		_, err = admin.DeleteGroup(ctx, g.name)
		require.ErrorIs(t, err, kerr.GroupIDNotFound)
	})
}
