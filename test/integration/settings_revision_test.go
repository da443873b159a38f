package integration

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// revisedQueue returns the queue as a revision declares it. Filters alternate, so a revision can bring an earlier one back.
func revisedQueue(t *testing.T, c *client.Client, topic string, n uint64) *client.Queue {
	q, err := c.Queue(topic, "q", client.Revision(n), client.Match(fmt.Sprint("type=", n%2)), client.MaxAttempts(int(n)), client.DeadLetters(fmt.Sprint("dead", n)))
	require.NoError(t, err)
	return q
}

func scheduleOf(topic string, n uint64) client.Cron {
	return client.Cron{Topic: topic, Name: "s", Expression: "@yearly", Value: fmt.Append(nil, n), Revision: n}
}

// deploy starts an instance, which declares a topic, a queue and a schedule.
func deploy(t *testing.T, c *client.Client, topic string, n uint64) {
	_, err := c.EnsureTopic(t.Context(), topic, client.TopicRevision(n), client.TopicPartitions(int(n)))
	assert.NoError(t, err)
	_, err = revisedQueue(t, c, topic, n).Ensure(t.Context())
	assert.NoError(t, err)
	_, err = c.PutCron(t.Context(), scheduleOf(topic, n))
	assert.NoError(t, err)
}

func requireDeployed(t *testing.T, c *client.Client, topic string, n uint64) {
	t.Helper()
	info, err := c.DescribeTopic(t.Context(), topic)
	require.NoError(t, err)
	require.Contains(t, info.Settings, protocol.Setting{ID: protocol.SettingTopicRevision, Value: n})
	require.Len(t, info.Partitions, int(n))
	q, err := c.DescribeSubscription(t.Context(), topic, "q")
	require.NoError(t, err)
	require.Equal(t, n, q.Spec.Settings.Get(protocol.SettingRevision))
	require.Equal(t, n, q.Spec.Settings.Get(protocol.SettingMaxAttempts))
	require.Equal(t, fmt.Sprint("type=", n%2), q.Spec.Match)
	require.Equal(t, fmt.Sprint("dead", n), q.Spec.DeadLetter)
	s, err := c.DescribeCron(t.Context(), topic, "s", 1)
	require.NoError(t, err)
	require.Equal(t, n, s.Revision)
	require.Equal(t, fmt.Sprint(n), string(s.Value))
	require.Len(t, s.Next, 1)
}

func TestAnOlderInstanceWorksAndChangesNothing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		deploy(t, c, "t", 1)
		deploy(t, c, "t", 2)
		b.Restart(true)
		deploy(t, c, "t", 1)
		older, err := client.TopicSettings(client.TopicRevision(1), client.TopicPartitions(1))
		require.NoError(t, err)
		_, err = c.AlterTopic(t.Context(), "t", older)
		require.NoError(t, err)
		requireDeployed(t, c, "t", 2)

		p, err := c.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(t.Context(), client.Message{Topic: "t", Value: []byte("new"), Headers: []client.Header{{Name: "type", Value: []byte("0")}}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for d, err := range revisedQueue(t, c, "t", 1).Deliveries(ctx) {
			require.NoError(t, err)
			require.Equal(t, "new", string(d.Value))
			break
		}
	})
}

func TestARefusedWorkerIsNotAdvisedToChangeTheQueueWithoutARevision(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		deploy(t, c, "t", 1)
		// refusalOf returns the hint with which a worker fails; empty if it starts.
		refusalOf := func(q *client.Queue) string {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for _, err := range q.Deliveries(ctx) {
				if ctx.Err() == nil {
					require.ErrorIs(t, err, protocol.Exists)
					return protocol.AsError(err).Hint
				}
			}
			return ""
		}
		newer := revisedQueue(t, c, "t", 2)
		require.Contains(t, refusalOf(newer), "declare revision 2 before it starts, with Ensure")
		_, err := newer.Ensure(t.Context())
		require.NoError(t, err)
		require.Empty(t, refusalOf(newer))

		unnumbered, err := c.Queue("t", "q", client.MaxAttempts(1))
		require.NoError(t, err)
		require.Contains(t, refusalOf(unnumbered), "give the worker the revision")
		require.Empty(t, refusalOf(revisedQueue(t, c, "t", 1)))
	})
}

func TestAChangeWithoutARevisionAppliesUntilTheNextStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		deploy(t, c, "t", 2)
		topic, err := c.EnsureTopic(t.Context(), "t", client.TopicMaxIDs(7))
		require.NoError(t, err)
		require.Subset(t, topic.Settings, protocol.TopicSettings{{ID: protocol.SettingMaxIDs, Value: 7}, {ID: protocol.SettingTopicRevision, Value: 2}})
		q, err := c.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Match: "type=x"})
		require.NoError(t, err)
		require.Equal(t, "type=x", q.Spec.Match)
		require.EqualValues(t, 2, q.Spec.Settings.Get(protocol.SettingRevision))
		s, err := c.PutCron(t.Context(), scheduleOf("t", 0))
		require.NoError(t, err)
		require.True(t, s.Changed)
		require.EqualValues(t, 2, s.Revision)
		deploy(t, c, "t", 2)
		requireDeployed(t, c, "t", 2)

		_, err = c.AlterSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", Settings: protocol.SubscriptionSettings{{ID: protocol.SettingRevision}}})
		require.NoError(t, err)
		q, err = revisedQueue(t, c, "t", 1).Ensure(t.Context())
		require.NoError(t, err)
		require.Equal(t, "type=1", q.Spec.Match, "the operator has removed the revision")
		_, err = c.Queue("t", "q", client.Revision(0))
		require.ErrorIs(t, err, protocol.BadRequest)
	})
}

func TestAnOlderInstanceNeitherRemovesNorRestoresASchedule(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		deploy(t, c, "t", 2)
		inForce, err := c.DeleteCronAtRevision(t.Context(), "t", "s", 1)
		require.NoError(t, err)
		require.EqualValues(t, 2, inForce)
		requireDeployed(t, c, "t", 2)

		_, err = c.DeleteCronAtRevision(t.Context(), "t", "s", 3)
		require.NoError(t, err)
		b.Restart(false)
		result, err := c.PutCron(t.Context(), scheduleOf("t", 2))
		require.NoError(t, err)
		require.False(t, result.Changed)
		require.EqualValues(t, 3, result.Revision)
		for s, err := range c.Crons(t.Context(), "t") {
			require.Fail(t, "a removed schedule is listed", "%v, %v", s, err)
		}

		_, err = c.DescribeCron(t.Context(), "t", "s", 1)
		require.ErrorIs(t, err, protocol.UnknownCron)
		require.Contains(t, protocol.AsError(err).Hint, "millrace cron rm t s")
		require.NoError(t, c.DeleteCron(t.Context(), "t", "s"))
		deploy(t, c, "t", 2)
		requireDeployed(t, c, "t", 2)
	})
}

func TestAReleasedClientIsNotShownTheRevisionOfASchedule(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		deploy(t, c, "t", 2)
		var page cronwire.ListReply
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpCronList, "t", &cronwire.List{}, &page))
		var reply cronwire.PutReply
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpCronPut, "t", &page.Items[0].Spec, &reply))
		require.False(t, reply.Changed)
		requireDeployed(t, c, "t", 2)
	})
}

func TestRacingInstancesLeaveTheNewestRevision(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.WithAuth(t))
		root := client.User("root", "secret")
		var clients []*client.Client
		for _, n := range cluster.Nodes {
			clients = append(clients, n.Client(root))
		}
		for round := range 6 {
			topic := fmt.Sprint("t", round)
			if existing := round%2 == 0; existing {
				deploy(t, clients[0], topic, 2)
			}
			var instances sync.WaitGroup
			for i, c := range clients {
				instances.Go(func() { deploy(t, c, topic, uint64(2+(i+round)%3)) })
			}
			instances.Wait()
			requireDeployed(t, clients[0], topic, 4)
		}

		leader := cluster.Leader("t0", 0)
		leader.Kill()
		survivor := cluster.Others(leader)[0].Client(root)
		testenv.Sleep(10 * time.Second)
		deploy(t, survivor, "t0", 3)
		requireDeployed(t, survivor, "t0", 4)
	})
}

var writeRevisionsFixture = flag.Bool("write-revisions-fixture", false, "replace "+revisionsFixture+"; never do that once its format is released")

// revisionsFixture is a killed member at metadata level 7. Its topic, queue and schedule have revision 2, and revision 3 has
// removed the schedule gone.
const revisionsFixture = "testdata/revisions.tar.gz"

func TestStoredRevisionsOfLevel7OpenWhole(t *testing.T) {
	if *writeRevisionsFixture {
		testenv.Run(t, func(t *testing.T) {
			n := clustertest.Start(t, clustertest.Options{Nodes: 1}).Nodes[0]
			c := n.Client()
			deploy(t, c, "t", 1)
			deploy(t, c, "t", 2)
			_, err := c.DeleteCronAtRevision(t.Context(), "t", "gone", 3)
			require.NoError(t, err)
			n.Kill()
			clustertest.PackDisk(t, n.Disk, revisionsFixture)
		})
	}
	testenv.Run(t, func(t *testing.T) {
		cluster := clustertest.Start(t, clustertest.Options{Nodes: 1})
		n := cluster.Nodes[0]
		n.Kill()
		n.Disk = clustertest.UnpackDisk(t, revisionsFixture)
		n.Start()
		cluster.Settle()
		c := n.Client()
		deploy(t, c, "t", 1)
		requireDeployed(t, c, "t", 2)
		_, err := c.DescribeCron(t.Context(), "t", "gone", 0)
		require.ErrorContains(t, err, "removed by revision 3")
	})
}
