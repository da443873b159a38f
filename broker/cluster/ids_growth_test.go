package cluster_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// producerTo returns a producer whose hash sends every key to one partition.
func producerTo(t *testing.T, cl *client.Client, partition uint32, options ...client.ProducerOption) *client.Producer {
	p, err := cl.NewProducer(append(options, client.KeyHash(func([]byte) uint32 { return partition }))...)
	require.NoError(t, err)
	return p
}

func keyedWithID(id string) client.Message {
	return client.Message{Topic: "t", Key: []byte("k"), ID: id, Value: []byte("v")}
}

// startGrown returns a cluster whose topic has just grown from two partitions to three, each led by its own node. The
// ID "early" is at the start of partition 0.
func startGrown(t *testing.T) *clustertest.Cluster {
	c := clustertest.Start(t)
	_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicPartitions(2))
	require.NoError(t, err)
	_, err = producerTo(t, c.Client(), 0).Send(t.Context(), keyedWithID("early"))
	require.NoError(t, err)
	_, err = c.Client().EnsureTopic(t.Context(), "t", client.TopicPartitions(3))
	require.NoError(t, err)
	c.Settle()
	for n, node := range c.Nodes {
		c.Transfer("t", uint32(n), node)
	}
	return c
}

func TestCopiesThatReachSeveralPartitionsAtOnceAreStoredOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startGrown(t)
		var producers []*client.Producer
		for n, node := range c.Nodes {
			producers = append(producers, producerTo(t, node.Client(), uint32(n)))
		}
		for i := range 30 {
			acks := make([]client.Ack, len(producers))
			var sends sync.WaitGroup
			for n, p := range producers {
				sends.Go(func() {
					var err error
					acks[n], err = p.Send(t.Context(), keyedWithID(fmt.Sprint(i)))
					assert.NoError(t, err)
				})
			}
			sends.Wait()
			stored := 0
			for _, ack := range acks {
				require.Equal(t, acks[0].String(), ack.String())
				if !ack.Duplicate {
					stored++
				}
			}
			require.Equal(t, 1, stored, "%v", acks)
		}
	})
}

func TestIDsOfAFormerPartitionAreFoundAfterItsFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startGrown(t)
		testenv.Sleep(5 * time.Minute)
		p := producerTo(t, c.Nodes[1].Client(), 1)
		_, err := p.Send(t.Context(), keyedWithID("late"))
		require.NoError(t, err)

		c.Nodes[0].Kill()
		ack, err := p.Send(t.Context(), keyedWithID("early"))
		require.NoError(t, err)
		require.Equal(t, client.Ack{Topic: "t", Level: protocol.LevelQuorum, Duplicate: true}, ack)
	})
}

// Otherwise the repeat would be acknowledged with the position of a message that is then lost.
func TestAnUncommittedMessageOfAnotherPartitionIsNoOriginal(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startGrown(t)
		testenv.Sleep(5 * time.Minute)
		old := c.Nodes[0]
		c.Transfer("t", 1, old)
		c.Transfer("t", 2, old)
		first := producerTo(t, old.Client(), 0, client.NoRetry())
		second := producerTo(t, old.Client(), 1, client.NoRetry())
		for _, p := range []*client.Producer{first, second} {
			_, err := p.Send(t.Context(), keyedWithID("early"))
			require.NoError(t, err)
		}

		old.Isolate()
		for _, p := range []*client.Producer{first, second} {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			_, err := p.Send(ctx, keyedWithID("uncommitted"))
			cancel()
			require.ErrorIs(t, err, protocol.UnknownOutcome)
		}
		old.Kill()
		ack, err := producerTo(t, c.Nodes[1].Client(), 1).Send(t.Context(), keyedWithID("uncommitted"))
		require.NoError(t, err)
		require.False(t, ack.Duplicate)
	})
}

func TestIDsWaitForAPartitionThatMayRememberThemOnlyWithinTheWindow(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		for _, partitions := range []int{1, 2} {
			_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicReplicas(1), client.TopicPartitions(partitions), client.TopicIDWindow(time.Minute))
			require.NoError(t, err)
			c.Settle()
		}
		lost, left := c.Leader("t", 0), c.Leader("t", 1)
		require.NotEqual(t, lost, left)
		p := producerTo(t, left.Client(), 1, client.NoRetry())
		lost.Kill()

		for range 2 {
			testenv.Sleep(time.Minute)
			_, err := p.Send(t.Context(), keyedWithID("a"))
			require.ErrorContains(t, err, "may remember these message IDs does not answer")
		}
		testenv.Sleep(time.Minute)
		_, err := p.Send(t.Context(), keyedWithID("a"))
		require.NoError(t, err)
	})
}

// The runs of one request search at the same time, also for the same ID.
func TestRepeatsWithinOneRequestAreStoredOnceAfterGrowth(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startGrown(t)
		c.Transfer("t", 1, c.Nodes[0])
		next := uint32(0)
		alternate := client.KeyHash(func([]byte) uint32 {
			next++
			return next % 2
		})
		p, err := c.Nodes[0].Client().NewProducer(alternate, client.Linger(time.Second))
		require.NoError(t, err)
		_, err = p.Send(t.Context(), keyedWithID("opens"))
		require.NoError(t, err)
		var acks []client.Ack
		for range 4 {
			require.NoError(t, p.Async(keyedWithID("same"), func(ack client.Ack, err error) {
				assert.NoError(t, err)
				acks = append(acks, ack)
			}))
		}
		require.NoError(t, p.Close(t.Context()))
		require.Len(t, acks, 4)
		for _, ack := range acks {
			require.Equal(t, acks[0].String(), ack.String())
		}
	})
}

func TestANewPartitionIsAskedOnlyForMessagesThatMayBeMisplaced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		for _, partitions := range []int{1, 3} {
			size := client.TopicPartitions(partitions)
			_, err := c.Client().EnsureTopic(t.Context(), "t", client.TopicReplicas(1), size)
			require.NoError(t, err)
			c.Settle()
		}
		left, lost := c.Leader("t", 0), c.Leader("t", 2)
		require.NotContains(t, []*clustertest.Node{left, c.Leader("t", 1)}, lost)
		send := func(partition uint32, id string) error {
			_, err := producerTo(t, left.Client(), partition, client.NoRetry()).Send(t.Context(), keyedWithID(id))
			return err
		}
		lost.Kill()
		testenv.Sleep(5 * time.Second)

		require.NoError(t, send(1, "a"))
		require.ErrorContains(t, send(0, "b"), "may remember these message IDs does not answer")
		testenv.Sleep(2 * time.Minute)
		require.NoError(t, send(0, "b"))
	})
}
