package cluster_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func sendWithID(t *testing.T, cl *client.Client, id, value string, patience time.Duration) (client.Ack, error) {
	p, err := cl.NewProducer()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	ack, err := p.Send(ctx, client.Message{Topic: "t", ID: id, Value: []byte(value)})
	_ = p.Close(ctx) // it repeats the error of Send
	return ack, err
}

// Guarantee: a message ID is stored once within its window.
func TestIDsSurviveFailoverOnlyWithTheirMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
		c.Settle()
		old := c.Leader("t", 0)
		direct, forwarded := old.Client(), c.Others(old)[0].Client()
		first, err := sendWithID(t, forwarded, "a", "1", time.Minute)
		require.NoError(t, err)
		_, err = forwarded.EnsureTopic(t.Context(), "t", client.TopicKeyHash(protocol.KeyHashCRC32), client.TopicPartitions(2))
		require.ErrorContains(t, err, "remembers message IDs")

		old.Isolate()
		for _, value := range []string{"uncommitted", "uncommitted", "other"} {
			_, err = sendWithID(t, direct, "b", value, 20*time.Millisecond)
			require.ErrorIs(t, err, protocol.UnknownOutcome, "neither a repeat nor a conflict is answered before the commit")
		}
		old.Kill()
		c.Settle()

		ack, err := sendWithID(t, forwarded, "a", "1", time.Minute)
		require.NoError(t, err)
		first.Duplicate = true
		require.Equal(t, first, ack)
		_, err = sendWithID(t, forwarded, "a", "other", time.Minute)
		require.ErrorIs(t, err, protocol.IDConflict)
		ack, err = sendWithID(t, forwarded, "b", "2", time.Minute)
		require.NoError(t, err)
		require.Equal(t, client.Ack{Topic: "t", Level: protocol.LevelQuorum, Offset: 1}, ack)
	})
}

func TestCancelledAndFreedIDsSurviveFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
		c.Settle()
		c.Transfer("t", 0, c.Nodes[0])
		forwarded := c.Nodes[1].Client()
		p, err := forwarded.NewProducer()
		require.NoError(t, err)
		send := func(id string) client.Ack {
			ack, err := p.Send(t.Context(), client.Message{Topic: "t", ID: id, Value: []byte("v"), Delay: time.Hour})
			require.NoError(t, err)
			return ack
		}
		kept, freed := send("kept"), send("freed")
		done, err := forwarded.CancelScheduled(t.Context(), "t", 0, kept.Ticket)
		require.True(t, done, err)
		done, err = forwarded.CancelAndFreeID(t.Context(), "t", 0, freed.Ticket)
		require.True(t, done, err)
		c.Transfer("t", 0, c.Nodes[0])
		c.Nodes[0].Kill()
		c.Settle()

		repeat, err := p.Send(t.Context(), client.Message{Topic: "t", ID: "kept", Value: []byte("v"), Delay: time.Hour})
		require.True(t, testenv.RefusedAsCancelled(t, repeat, err))
		require.False(t, send("freed").Duplicate)
	})
}

func TestPartitionThatDoesNotAnswerBlocksNewPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicReplicas(1))
		require.NoError(t, err)
		c.Settle()
		lone := c.Leader("t", 0)
		c.Transfer("", 0, c.Others(lone)[0])
		cl := c.Others(lone)[0].Client()
		_, err = sendWithID(t, cl, "a", "1", time.Minute)
		require.NoError(t, err)
		lone.Kill()

		settings := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}}
		_, err = cl.AlterTopic(t.Context(), "t", settings)
		require.ErrorIs(t, err, protocol.BadRequest)
		require.ErrorContains(t, err, "may remember message IDs")
		info, err := cl.AlterTopic(t.Context(), "t", append(settings, protocol.Setting{ID: protocol.SettingIDWindow}))
		require.NoError(t, err)
		require.Len(t, info.Partitions, 2)
	})
}

func TestLeaderStoresNoIDUntilItHasLearnedTheNumberOfPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{Broker: func(o *broker.Options) { o.Upkeep = -1 }})
		_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicReplicas(1))
		require.NoError(t, err)
		c.Settle()
		lone := c.Leader("t", 0)
		p, err := lone.Client().NewProducer(client.DeliveryTimeout(10 * time.Second))
		require.NoError(t, err)
		send := func(id string) error {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", ID: id, Value: []byte("1")})
			return err
		}
		withoutMetadata := func(f func()) {
			others := c.Others(lone)
			for _, n := range others {
				n.Kill()
			}
			f()
			for _, n := range others {
				n.Start()
			}
			c.Settle()
		}
		require.NoError(t, send(""))
		withoutMetadata(func() {
			require.NoError(t, send(""))
			require.ErrorContains(t, send("a"), "whether the topic has gained partitions")
		})
		lone.Broker.Tend(t.Context())
		withoutMetadata(func() { require.NoError(t, send("b")) })
		_ = p.Close(t.Context()) // it repeats the error of Send
	})
}
