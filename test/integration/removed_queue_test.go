package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// readyInNewQueue creates the queue q, and returns how many jobs it starts with.
func readyInNewQueue(t *testing.T, c *client.Client) uint64 {
	t.Helper()
	_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: "q"}, false)
	require.NoError(t, err)
	info, err := c.DescribeSubscription(t.Context(), "jobs", "q")
	require.NoError(t, err)
	return info.Counts.Ready
}

func TestAWorkerOfARemovedQueueGetsOnlyLaterJobs(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		q := jobQueue(t, c, 0)
		publishTo(t, c, 0, 5, 2)
		testenv.Sleep(time.Second)
		require.NoError(t, c.DeleteSubscription(t.Context(), "jobs", "q"))
		publishTo(t, c, 4, 6, 1)
		testenv.Sleep(time.Second)
		// A removal that fails must not move the start past those jobs.
		require.ErrorIs(t, c.DeleteSubscription(t.Context(), "jobs", "q"), protocol.UnknownSubscription)

		started := startWorkers(t, q, 1, nil)
		testenv.Sleep(5 * time.Second)
		require.EqualValues(t, 3, started.Load())
	})
}

func TestAQueueThatWasRemovedAsIdleGetsItsBacklogAgain(t *testing.T) {
	onManyPartitions(t, func(t *testing.T, c *client.Client) {
		jobQueue(t, c, 5, client.DisconnectTimeout(time.Second))
		testenv.Sleep(30 * time.Second)
		publishTo(t, c, 0, 0, 1)
		require.EqualValues(t, 6, readyInNewQueue(t, c))
	})
}

func TestATopicRemembersItsLatestRemovedQueuesAcrossARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		remove := func(name string) {
			testenv.Sleep(time.Second)
			require.NoError(t, c.DeleteSubscription(t.Context(), "jobs", name))
		}
		jobQueue(t, c, 5)
		for n := range 130 { // more than a topic can have labels
			_, err := c.CreateSubscription(t.Context(), "jobs", protocol.SubscriptionSpec{Name: fmt.Sprint("other", n)}, false)
			require.NoError(t, err)
			remove(fmt.Sprint("other", n))
		}
		remove("q")
		b.Restart(false)
		c = b.Client()
		require.Zero(t, readyInNewQueue(t, c))
		remove("q")
		jobQueue(t, c, 0, client.BeginAt(protocol.Start))
		info, err := c.DescribeSubscription(t.Context(), "jobs", "q")
		require.NoError(t, err)
		require.EqualValues(t, 5, info.Counts.Ready, "a named start is obeyed")
		require.Equal(t, protocol.Start, info.Spec.From)
	})
}
