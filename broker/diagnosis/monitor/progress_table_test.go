//go:build !skiplong

package monitor_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// startWithTopic starts a broker with the topic "t". The function that it returns makes partition 0 know a group.
func startWithTopic(t *testing.T, partitions int) (*monitor.Monitor, *client.Client, func(group string)) {
	b := testenv.Start(t)
	c := b.Client()
	_, err := c.EnsureTopic(t.Context(), "t", client.TopicPartitions(partitions))
	require.NoError(t, err)
	return b.Server.Monitor(), c, func(group string) {
		require.NoError(t, c.CommitGroup(t.Context(), group, "t", map[uint32]uint64{0: 0}))
	}
}

func fillPartition1(t *testing.T, c *client.Client, messages int) {
	p, err := c.NewProducer()
	require.NoError(t, err)
	for range messages {
		require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(1)}, nil))
	}
	require.NoError(t, p.Flush(t.Context()))
}

func TestGroupsShareTheEntryOfAPartitionThatDoesNotKnowThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const groups, partitions = 20, 16
		m, _, addGroup := startWithTopic(t, partitions)
		for i := range groups {
			addGroup(fmt.Sprint("g", i))
		}
		testenv.Sleep(2 * activity.Interval) // the first sample is skipped if it is due just after the start
		require.Equal(t, 2*groups+partitions-1, m.ProgressEntries())
	})
}

func TestEachGroupGetsTimeForItsFirstCommitInAPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m, c, addGroup := startWithTopic(t, 2)
		fillPartition1(t, c, 1)
		addGroup("old")
		testenv.Sleep(activity.CommitGap + activity.Interval)
		addGroup("new")
		testenv.Sleep(activity.CommitGap - activity.Interval)
		require.Equal(t, "t/1", m.ReadGroup("old", "t", 1).StuckIn)
		require.Zero(t, m.ReadGroup("new", "t", 1).Stuck)

		testenv.Sleep(2 * activity.Interval)
		require.Equal(t, "t/1", m.ReadGroup("new", "t", 1).StuckIn)
	})
}

func TestRateOfANewGroupCountsFromItsFirstSample(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m, c, addGroup := startWithTopic(t, 2)
		fillPartition1(t, c, 1000)
		addGroup("old")
		testenv.Sleep(activity.Window)
		addGroup("new")
		testenv.Sleep(activity.Interval)

		require.NoError(t, c.CommitGroup(t.Context(), "new", "t", map[uint32]uint64{1: 500}))
		testenv.Sleep(activity.Interval)
		require.InEpsilon(t, 500/activity.Interval.Seconds(), m.ReadGroup("new", "t", 1).Flow.Committed, 0.05)
	})
}

func TestGroupGetsTimeToCommitAfterItsOffsetIsDeleted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		m, c, addGroup := startWithTopic(t, 2)
		fillPartition1(t, c, 1)
		addGroup("old")
		require.NoError(t, c.CommitGroup(t.Context(), "g", "t", map[uint32]uint64{0: 0, 1: 1}))
		testenv.Sleep(activity.Window)

		_, err := c.DeleteGroup(t.Context(), "g")
		require.NoError(t, err)
		addGroup("g")
		testenv.Sleep(activity.CommitGap - activity.Interval)
		require.Zero(t, m.ReadGroup("g", "t", 1).Stuck)
		testenv.Sleep(2 * activity.Interval)
		require.Equal(t, "t/1", m.ReadGroup("g", "t", 1).StuckIn)
		require.Less(t, m.ReadGroup("g", "t", 1).StuckFor, activity.Window, "it counts from the deletion")
	})
}
