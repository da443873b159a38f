package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const smallBudget = 256 << 10

// maintenance is long enough for a round of maintenance, and for the nodes to exchange their reports.
const maintenance = 12 * time.Second

func withSmallBudget(o *broker.Options) { o.StateBytes = smallBudget }

func startStandalone(t *testing.T) (*clustertest.Node, *client.Client) {
	n := clustertest.New(t, clustertest.Options{Standalone: true, Broker: withSmallBudget}).NewNode()
	n.Start()
	return n, n.Client()
}

func memoryOf(n *clustertest.Node) *budget.Budget { return n.Broker.Runtime().Memory }

func createTopic(t *testing.T, c *client.Client, name string, partitions int) {
	t.Helper()
	_, err := c.EnsureTopic(t.Context(), name, client.TopicPartitions(partitions))
	require.NoError(t, err)
}

// send publishes with a producer of its own.
func send(t *testing.T, c *client.Client, m client.Message) (client.Ack, error) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	defer p.Close(t.Context()) // it repeats the error of Send
	return p.Send(t.Context(), m)
}

func requireRefusal(t *testing.T, err error, kind budget.Kind) {
	t.Helper()
	require.True(t, rpc.OverMemoryBudget.Matches(err), "%v", err)
	require.ErrorContains(t, err, "no room for more "+kind.Noun())
	require.ErrorContains(t, err, kind.Remedy())
}

// fill publishes until the budget refuses state of a kind, and returns how many messages were stored.
func fill(t *testing.T, c *client.Client, kind budget.Kind, message func(n int) client.Message) (stored int) {
	t.Helper()
	p, err := c.NewProducer()
	require.NoError(t, err)
	defer p.Close(t.Context()) // it repeats the refusal
	for ; stored < smallBudget/10; stored++ {
		if _, err = p.Send(t.Context(), message(stored)); err != nil {
			break
		}
		time.Sleep(time.Millisecond) // so that the nodes of a cluster hear of the growth
	}
	requireRefusal(t, err, kind)
	return stored
}

func fillWithDelays(t *testing.T, c *client.Client, topic string) (stored int) {
	t.Helper()
	return fill(t, c, budget.Delays, func(int) client.Message { return client.Message{Topic: topic, Delay: time.Hour} })
}

// healthOf returns the problems and the notices of a node.
func healthOf(n *clustertest.Node) (problems []adminwire.HealthProblem, notices string) {
	report := n.Broker.Health()
	all := func(string) bool { return true }
	return report.Problems(all), strings.Join(health.Describe(n.Broker.Warnings(), all, true), "\n")
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestDelaysAreRefusedUntilTheyHaveFired(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "full", 1)
		createTopic(t, c, "other", 1)
		stored := fillWithDelays(t, c, "full")
		require.InDelta(t, smallBudget*3/4, memoryOf(n).Used(), 4<<10)

		stats, err := c.ScheduleStats(t.Context(), "full")
		require.NoError(t, err)
		require.EqualValues(t, stored, stats.Waiting, "the refused message was not stored")
		p, err := c.NewProducer()
		require.NoError(t, err)
		requireRefusal(t, p.SendAtomic(t.Context(), client.Message{Topic: "full", Delay: time.Hour}), budget.Delays)
		_, err = send(t, c, client.Message{Topic: "full"})
		require.NoError(t, err, "a plain message adds no state")
		_, err = send(t, c, client.Message{Topic: "other", Delay: time.Minute})
		require.NoError(t, err, "one topic does not take the whole budget")

		delays := memoryOf(n).Bytes(budget.Delays)
		n.Kill()
		n.Start()
		require.Equal(t, delays, memoryOf(n).Bytes(budget.Delays))

		testenv.Sleep(time.Hour)
		_, err = send(t, c, client.Message{Topic: "full", Delay: time.Hour})
		require.NoError(t, err)
		require.NoError(t, c.DeleteTopic(t.Context(), "full"))
		require.NoError(t, c.DeleteTopic(t.Context(), "other"))
		require.Zero(t, memoryOf(n).Used())
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestNewIDsAreRefusedAndRepeatsStillRecognized(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "t", 1)
		withID := func(n int) client.Message { return client.Message{Topic: "t", ID: fmt.Sprint(n)} }
		stored := fill(t, c, budget.IDs, withID)
		require.InDelta(t, smallBudget*3/4, memoryOf(n).Used(), smallBudget/8)

		for range 2 {
			ack, err := send(t, c, withID(stored-1))
			require.NoError(t, err)
			require.True(t, ack.Duplicate)
			n.Kill()
			n.Start()
		}
		testenv.Sleep(11 * time.Minute)
		ack, err := send(t, c, withID(stored))
		require.NoError(t, err)
		require.Equal(t, client.Ack{Topic: "t", Level: ack.Level, Offset: uint64(stored)}, ack, "the refused message was not stored")
	})
}

func TestATimeoutIsNotBlamedOnTheRefusalOfAnotherMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "t", 1)
		n.Broker.Reconfigure(broker.Live{StateBytes: 1})
		p, err := c.NewProducer(client.DeliveryTimeout(time.Second))
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", ID: "a"})
		requireRefusal(t, err, budget.IDs)

		n.Freeze()
		require.NoError(t, p.Async(client.Message{Topic: "t", ID: "b"}, func(client.Ack, error) {})) // the next one waits for its answer
		_, err = p.Send(t.Context(), client.Message{Topic: "t"})
		require.Error(t, err)
		require.NotErrorIs(t, err, protocol.Quota)
	})
}

func TestHealthNamesTheLargestUsers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "reminders", 1)
		_, notices := healthOf(n)
		require.Empty(t, notices)

		fillWithDelays(t, c, "reminders")
		problems, _ := healthOf(n)
		require.Len(t, problems, 1)
		require.Equal(t, "memory", problems[0].Check)

		n.Broker.Reconfigure(broker.Live{StateBytes: smallBudget * 10 / 9})
		testenv.Sleep(time.Minute)
		problems, notices = healthOf(n)
		require.Empty(t, problems)
		require.Contains(t, notices, "the memory budget is 89 % full for the largest topic")
		require.Contains(t, notices, "the largest topic takes 0.2 MiB, and its limit is 0.2 MiB: reminders;")
		require.NotContains(t, notices, budget.Partitions.Remedy(), "one partition is negligible")
		require.Contains(t, notices, "delayed messages take 0.2 MiB of the memory budget in topic: reminders; cancel delayed messages")
		hidden := health.Describe(n.Broker.Warnings(), func(string) bool { return false }, true)
		require.NotContains(t, strings.Join(hidden, "\n"), "reminders")

		n.Broker.Reconfigure(broker.Live{StateBytes: 2 * smallBudget})
		_, notices = healthOf(n)
		require.Empty(t, notices)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestAFullTopicCanStillGetConsumers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		_, c := startStandalone(t)
		createTopic(t, c, "t", 1)
		fillWithDelays(t, c, "t")
		_, err := c.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 0}))
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestWithoutAnyRoomWorkDrainsAndNothingIsCreated(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		ctx := t.Context()
		createTopic(t, c, "t", 1)
		q, err := c.Queue("t", "q", client.MaxAttempts(2), client.DeadLetters("dead"))
		require.NoError(t, err)
		_, err = q.Ensure(ctx)
		require.NoError(t, err)
		require.NoError(t, c.CommitGroup(ctx, "old", "t", map[uint32]uint64{0: 0}))
		n.Broker.Reconfigure(broker.Live{StateBytes: 1})

		_, err = c.EnsureTopic(ctx, "new")
		requireRefusal(t, err, budget.Partitions)
		_, err = c.EnsureTopic(ctx, "t", client.TopicPartitions(2))
		requireRefusal(t, err, budget.Partitions)
		_, err = c.CreateSubscription(ctx, "t", protocol.SubscriptionSpec{Name: "new"}, false)
		requireRefusal(t, err, budget.Queues)
		requireRefusal(t, c.CommitGroup(ctx, "new", "t", map[uint32]uint64{0: 0}), budget.Groups)
		_, err = firstBatch(ctx, c, "new")
		requireRefusal(t, err, budget.Groups)

		_, err = c.CreateTopic(ctx, "t", nil, true)
		require.NoError(t, err, "it exists")
		for _, value := range []string{"ack", "fail", "forward"} {
			_, err = send(t, c, client.Message{Topic: "t", Value: []byte(value)})
			require.NoError(t, err)
		}
		_, err = firstBatch(ctx, c, "old")
		require.NoError(t, err)

		p, err := c.NewProducer()
		require.NoError(t, err)
		working, stop := context.WithTimeout(ctx, time.Minute)
		defer stop()
		_ = q.Work(working, 1, func(ctx context.Context, d *client.Delivery) error { // it ends with its context
			switch string(d.Value) {
			case "fail":
				return errors.New("failed")
			case "forward":
				return d.AckAndSendAtomic(ctx, p, client.Message{Topic: "t", Value: []byte("ack")})
			}
			return nil
		})
		info, err := c.DescribeSubscription(ctx, "t", "q")
		require.NoError(t, err)
		require.Equal(t, protocol.QueueCounts{Accepted: 4, Acked: 3, Dead: 1}, info.Partitions[0].Counts)
		letters, err := c.DescribeSubscription(ctx, "dead", client.DeadLetterSubscription)
		require.NoError(t, err)
		require.EqualValues(t, 1, letters.Partitions[0].Counts.Ready)
	})
}

// firstBatch joins a group that reads topic t, and leaves it after one batch or error.
func firstBatch(ctx context.Context, c *client.Client, group string) (*client.GroupBatch, error) {
	g, err := c.JoinGroup(group, []string{"t"})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for batch, err := range g.Batches(ctx) {
		return batch, err
	}
	return nil, ctx.Err()
}

func TestMembersOfGroupsCountWhileTheyStay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "t", 1)
		require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 0}))
		offsets := memoryOf(n).Bytes(budget.Groups)
		require.Positive(t, offsets)

		go firstBatch(t.Context(), c, "g") // the topic is empty, so it waits for a minute
		testenv.Sleep(maintenance)
		require.Greater(t, memoryOf(n).Bytes(budget.Groups), offsets)
		testenv.Sleep(2 * time.Minute)
		require.Equal(t, offsets, memoryOf(n).Bytes(budget.Groups))
		_, err := c.DeleteGroup(t.Context(), "g")
		require.NoError(t, err)
		require.Zero(t, memoryOf(n).Bytes(budget.Groups))
	})
}

func TestNewProducersReplaceIdleOnesOnceTheyOutgrowTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "t", 1)
		for range 1000 {
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "t"})
			require.NoError(t, err)
			time.Sleep(200 * time.Millisecond)
		}
		require.InDelta(t, smallBudget*3/4, memoryOf(n).Used(), 4<<10)
	})
}

func TestEveryNodeHasRoomForAllPartitionsThatItFollows(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.Options{Broker: withSmallBudget})
		c := cluster.Client()
		for i, n := range cluster.Nodes {
			createTopic(t, c, fmt.Sprint("t", i), 1)
			cluster.Settle()
			cluster.Transfer(fmt.Sprint("t", i), 0, n)
		}
		for i := range cluster.Nodes {
			testenv.Sleep(2 * time.Second)
			fillWithDelays(t, c, fmt.Sprint("t", i))
		}
		testenv.Sleep(2 * time.Second)
		delays := memoryOf(cluster.Nodes[0]).Bytes(budget.Delays)
		requireSameDelays := func(nodes []*clustertest.Node) {
			t.Helper()
			for _, n := range nodes {
				require.Equal(t, delays, memoryOf(n).Bytes(budget.Delays))
				require.LessOrEqual(t, memoryOf(n).Used(), int64(smallBudget))
			}
		}
		requireSameDelays(cluster.Nodes)

		heir, dead := cluster.Nodes[1], cluster.Nodes[0]
		dead.Kill()
		cluster.Settle()
		for i := range cluster.Nodes {
			cluster.Transfer(fmt.Sprint("t", i), 0, heir)
		}
		testenv.Sleep(2 * time.Second)
		requireSameDelays(cluster.Others(dead))
		require.Zero(t, memoryOf(heir).Reserved(), "it holds everything itself")

		for i := range cluster.Nodes {
			require.NoError(t, c.DeleteTopic(t.Context(), fmt.Sprint("t", i)))
		}
		testenv.Sleep(maintenance)
		for _, n := range cluster.Others(dead) {
			require.Zero(t, memoryOf(n).Used())
		}
	})
}

func TestALeaderKeepsToTheBudgetOfItsSmallestFollower(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t)
		c := cluster.Client()
		createTopic(t, c, "t", 1)
		cluster.Settle()
		small := cluster.Others(cluster.Leader("t", 0))[0]
		small.Broker.Reconfigure(broker.Live{StateBytes: smallBudget})
		fill(t, c, budget.Delays, func(int) client.Message {
			time.Sleep(5 * time.Millisecond)
			return client.Message{Topic: "t", Delay: time.Hour}
		})
		testenv.Sleep(2 * time.Second)
		require.Less(t, memoryOf(small).Used(), int64(smallBudget))
	})
}

func TestAPartitionStaysCountedWhileItsLeaderChanges(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var watched atomic.Pointer[budget.Budget]
		var uncounted atomic.Bool
		cluster := clustertest.Start(t, clustertest.Options{Broker: func(o *broker.Options) {
			now := o.Now
			o.Now = func() int64 { // a partition reads the clock when it begins to load its state
				if memory := watched.Load(); memory != nil && memory.Bytes(budget.Delays) == 0 {
					uncounted.Store(true)
				}
				return now()
			}
		}})
		c := cluster.Client()
		createTopic(t, c, "t", 1)
		_, err := send(t, c, client.Message{Topic: "t", Delay: time.Hour})
		require.NoError(t, err)
		testenv.Sleep(maintenance)
		former := cluster.Leader("t", 0)
		heir, delays := cluster.Others(former)[0], memoryOf(former).Bytes(budget.Delays)

		watched.Store(memoryOf(heir))
		cluster.Transfer("t", 0, heir)
		watched.Store(nil)
		require.False(t, uncounted.Load(), "on the new leader")
		require.Equal(t, delays, memoryOf(former).Bytes(budget.Delays), "on the former leader")
		require.Zero(t, memoryOf(heir).Reserved())
	})
}

func TestAQueuesLastMinuteCountsAgainstTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, c := startStandalone(t)
		createTopic(t, c, "jobs", 1)
		_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q"}, false)
		require.NoError(t, err)
		time.Sleep(maintenance)
		idle := memoryOf(n).Bytes(budget.Queues)

		_, err = send(t, c, client.Message{Topic: "jobs"})
		require.NoError(t, err)
		time.Sleep(2 * maintenance)
		require.Greater(t, memoryOf(n).Bytes(budget.Queues), idle+1000)
		time.Sleep(time.Minute + maintenance)
		require.Equal(t, idle, memoryOf(n).Bytes(budget.Queues))
	})
}
