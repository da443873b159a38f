package cluster_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// eightDays is more than the default retention.
const eightDays = 8 * 24 * time.Hour

func bothWays(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, skew time.Duration), options ...clustertest.Options) {
	for name, skew := range map[string]time.Duration{"ahead": eightDays, "behind": -eightDays} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) { test(t, c, skew) }, options...)
		})
	}
}

// soleReplica creates the topic t with one replica, and returns its node. That node leads it whatever its clock says.
func soleReplica(t *testing.T, c *clustertest.Cluster, options ...client.TopicOption) *clustertest.Node {
	_, err := c.Client().EnsureTopic(t.Context(), "t", append(options, client.TopicReplicas(1))...)
	require.NoError(t, err)
	c.Settle()
	return c.Leader("t", 0)
}

func restartSkewed(n *clustertest.Node, skew time.Duration) {
	n.Stop()
	n.SkewClock(skew)
	n.Start()
}

func sendMessage(t *testing.T, cl *client.Client, m client.Message) client.Ack {
	t.Helper()
	p := producerOf(t, cl)
	ack, err := p.Send(t.Context(), m)
	require.NoError(t, err)
	require.NoError(t, p.Close(t.Context()))
	return ack
}

// lastStamp returns how far the append time of the last message of t is ahead of the right time.
func lastStamp(t *testing.T, cl *client.Client) (ahead time.Duration) {
	for r, err := range cl.Read(t.Context(), "t", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		ahead = time.Until(r.Time())
	}
	return ahead
}

func clockIn(s *adminwire.Status, n *clustertest.Node) adminwire.Clock {
	return s.Nodes[slices.IndexFunc(s.Nodes, func(m adminwire.Node) bool { return m.Client == n.Addr })].WallClock()
}

func awaitClock(c *clustertest.Cluster, n *clustertest.Node, state adminwire.ClockState) {
	c.Await(fmt.Sprint("a clock that is ", state), func() bool { return clockIn(n.Status(""), n).State == state })
}

func TestWrongClockIsReportedAndDoesNotLead(t *testing.T) {
	bothWays(t, func(t *testing.T, c *clustertest.Cluster, skew time.Duration) {
		create(t, c.Client(), "t", 1)
		c.Settle()
		bad, good := c.Nodes[0], c.Nodes[1]
		c.Transfer("t", 0, bad)
		c.Transfer("", 0, bad)
		bad.SkewClock(skew)
		testenv.Sleep(4 * time.Second)
		require.NotEqual(t, bad.Index, c.Leader("t", 0).Index)
		require.NotEqual(t, bad.Index, c.Leader("", 0).Index)
		require.Contains(t, strings.Join(bad.Member.Problems(), "\n"), "this node's clock is 192h0m0s "+map[bool]string{true: "ahead", false: "behind"}[skew > 0])
		require.Equal(t, adminwire.Clock{State: adminwire.ClockWrong, AheadMillis: skew.Milliseconds()}, clockIn(good.Status(""), bad))
		require.Equal(t, adminwire.Clock{State: adminwire.ClockAgreed}, clockIn(bad.Status(""), good))
		require.EqualValues(t, 1, statOf(bad, "cluster_clock_wrong"))
		require.Zero(t, statOf(good, "cluster_clock_wrong")+statOf(good, "cluster_clock_unconfirmed"))

		bad.SkewClock(3 * time.Second) // within the tolerance
		testenv.Sleep(3 * time.Second)
		require.Empty(t, bad.Member.Problems())
		c.Transfer("t", 0, bad)
		require.Equal(t, bad.Index, c.Leader("t", 0).Index)
	})
}

func TestLeaderWithAWrongClockKeepsTheTimeOfTheMajority(t *testing.T) {
	for name, fault := range map[string]func(*clustertest.Cluster, *clustertest.Node, time.Duration){
		"starts wrong": func(_ *clustertest.Cluster, n *clustertest.Node, skew time.Duration) { restartSkewed(n, skew) },
		"jumps": func(_ *clustertest.Cluster, n *clustertest.Node, skew time.Duration) {
			n.SkewClock(skew)
			n.Broker.Tick() // before the next comparison
			n.Broker.Tend(context.Background())
		},
		"jumps while cut off": func(_ *clustertest.Cluster, n *clustertest.Node, skew time.Duration) {
			n.Isolate()
			testenv.Sleep(3 * time.Second)
			n.SkewClock(skew)
		},
		"starts wrong while another node is down": func(c *clustertest.Cluster, n *clustertest.Node, skew time.Duration) {
			c.Others(n)[0].Kill()
			restartSkewed(n, skew)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bothWays(t, func(t *testing.T, c *clustertest.Cluster, skew time.Duration) {
				n := soleReplica(t, c, client.TopicTTL(time.Hour), client.TopicRetention(time.Hour))
				cl, ctx := n.Client(client.Routing(false)), t.Context()
				for name, settings := range map[string]protocol.SubscriptionSettings{"work": nil, "idle": {{ID: protocol.SettingDisconnectTimeout, Value: 3_600_000}}} {
					_, err := cl.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: name, From: protocol.Start, Settings: settings}, false)
					require.NoError(t, err)
				}
				first := client.Message{Topic: "t", ID: "a", Value: []byte("first"), TTL: time.Hour}
				sendMessage(t, cl, first)
				sendMessage(t, cl, client.Message{Topic: "t", Value: []byte("tomorrow"), Delay: 24 * time.Hour})
				sendMessage(t, cl, client.Message{Topic: "t", Value: []byte("soon"), Delay: 20 * time.Second})
				_, err := cl.PutCron(ctx, client.Cron{Topic: "t", Name: "daily", Every: 24 * time.Hour})
				require.NoError(t, err)
				require.NoError(t, cl.Close())

				fault(c, n, skew)
				testenv.Sleep(12 * time.Second)
				cl = n.Client(client.Routing(false))
				require.Equal(t, []string{"first"}, read(t, cl, "t"))
				require.True(t, sendMessage(t, cl, first).Duplicate)
				testenv.Sleep(10 * time.Second)
				sendMessage(t, cl, client.Message{Topic: "t", Value: []byte("last")})
				require.Equal(t, []string{"first", "soon", "last"}, read(t, cl, "t"))
				require.Less(t, lastStamp(t, cl).Abs(), time.Second)

				n.SkewClock(0)
				c.Heal()
				awaitClock(c, n, adminwire.ClockAgreed)
				testenv.Sleep(16 * time.Second)
				for _, name := range []string{"work", "idle"} {
					info, err := cl.DescribeSubscription(ctx, "t", name)
					require.NoError(t, err)
					require.EqualValues(t, 3, info.Counts.Ready, name)
				}
				require.False(t, n.Broker.Health().ClockAhead, "the correction is no jump")
			})
		})
	}
}

func TestTokenExpiresByTheTimeOfTheMajority(t *testing.T) {
	bothWays(t, func(t *testing.T, c *clustertest.Cluster, skew time.Duration) {
		token, _, err := c.Client(asRoot).NewToken(t.Context(), "root", time.Now().Add(10*time.Second))
		require.NoError(t, err)
		n := c.Nodes[0]
		restartSkewed(n, skew)
		awaitClock(c, n, adminwire.ClockWrong)
		require.NoError(t, n.Client(client.Token(token)).Close())
		testenv.Sleep(11 * time.Second)
		_, err = client.Open(t.Context(), n.Addr, client.Dialer(c.Dial), client.Token(token))
		require.ErrorIs(t, err, protocol.Unauthenticated)
	}, clustertest.WithAuth(t))
}

func TestNothingIsRemovedByAgeWithoutAMajority(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		n := soleReplica(t, c, client.TopicRetention(5*time.Second))
		cl := n.Client(client.Routing(false))
		publish(t, cl, "t", 0, 1)
		n.Isolate()
		sendMessage(t, cl, client.Message{Topic: "t", Value: []byte("1"), Delay: 3 * time.Second})
		testenv.Sleep(40 * time.Second)
		require.Equal(t, numbers(0, 2), read(t, cl, "t"))
		require.EqualValues(t, 1, statOf(n, "cluster_clock_unconfirmed"))
		require.Zero(t, statOf(n, "cluster_clock_wrong"))
		c.Heal()
		c.Await("retention", func() bool { return len(read(t, cl, "t")) == 0 })
	})
}

// Two nodes start with different clocks, and neither can know which is right.
func TestDisputedClocksFireNothingEarlyAndAgeNothing(t *testing.T) {
	bothWays(t, func(t *testing.T, c *clustertest.Cluster, skew time.Duration) {
		create(t, c.Client(), "t", 1)
		sendMessage(t, c.Client(), client.Message{Topic: "t", Value: []byte("tomorrow"), Delay: 24 * time.Hour})
		publish(t, c.Client(), "t", 0, 1)
		for _, n := range c.Nodes {
			n.Kill()
		}
		bad := c.Nodes[0]
		bad.SkewClock(skew)
		bad.Start()
		c.Nodes[1].Start()
		c.Settle()
		c.Transfer("t", 0, bad)
		testenv.Sleep(25 * time.Second)
		cl := bad.Client()
		publish(t, cl, "t", 1, 2)
		require.Equal(t, numbers(0, 2), read(t, cl, "t"))
		require.Greater(t, lastStamp(t, cl), -time.Second)
		for _, n := range c.Nodes[:2] {
			require.Contains(t, strings.Join(n.Member.Problems(), "\n"), "no majority agrees with either")
		}

		c.Nodes[2].Start()
		awaitClock(c, bad, adminwire.ClockWrong)
		testenv.Sleep(25 * time.Second)
		require.Equal(t, numbers(0, 2), read(t, cl, "t"))
	})
}

// Each clock stays within the tolerance of the last agreed time, so neither is wrong.
func TestClocksThatDriftApartAreReported(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		for i, skew := range []time.Duration{3 * time.Second, -3 * time.Second} {
			c.Nodes[i].SkewClock(skew)
			testenv.Sleep(3 * time.Second)
		}
		for _, n := range c.Nodes {
			require.Contains(t, strings.Join(n.Member.Problems(), "\n"), "no majority agrees with either")
		}
		c.Nodes[1].SkewClock(0)
		for _, n := range c.Nodes {
			awaitClock(c, n, adminwire.ClockAgreed)
		}
	}, clustertest.Options{Nodes: 2})
}

// In a cluster of one node, or when all nodes get the same wrong time, the rules of a standalone broker apply.
func TestJumpOfAllClocksFiresDelaysAndRemovesNothing(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				n := soleReplica(t, c)
				cl := n.Client()
				publish(t, cl, "t", 0, 1)
				sendMessage(t, cl, client.Message{Topic: "t", Value: []byte("1"), Delay: 24 * time.Hour})
				for _, n := range c.Nodes {
					n.SkewClock(eightDays)
				}
				testenv.Sleep(25 * time.Second)
				require.Equal(t, numbers(0, 2), read(t, cl, "t"))
				require.True(t, n.Broker.Health().ClockAhead)
				require.Empty(t, n.Member.Problems())
			}, clustertest.Options{Nodes: nodes})
		})
	}
}
