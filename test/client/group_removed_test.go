package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestGroupContinuesAfterTrimmedRecords: its loop is told the range, and not that something was damaged.
func TestGroupContinuesAfterTrimmedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 6)
		require.NoError(t, c.CommitGroup(within(t), "g", "t", map[uint32]uint64{0: 2}))
		_, err := c.TrimTopic(within(t), "t", 0, protocol.End, false)
		require.NoError(t, err)
		share(t, c, 1, 4)
		told := false
		for batch, err := range joinGroup(t, c).Batches(within(t)) {
			if removed, ok := err.(*client.RemovedError); ok {
				require.Equal(t, []uint64{2, 6}, []uint64{removed.From, removed.To})
				require.ErrorIs(t, err, protocol.OffsetOutOfRange)
				require.NotErrorIs(t, err, protocol.Corrupt)
				require.False(t, removed.Lost)
				told = true
				continue
			}
			require.NoError(t, err)
			require.Equal(t, uint64(6), batch.First())
			break
		}
		require.True(t, told)
	})
}

// TestGroupLagAgeGrowsWithoutNewMessages: one record is not committed, and nobody writes.
func TestGroupLagAgeGrowsWithoutNewMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 3)
		require.NoError(t, c.CommitGroup(within(t), "g", "t", map[uint32]uint64{0: 2}))
		age := func() uint64 {
			info, err := c.DescribeGroup(within(t), "g")
			require.NoError(t, err)
			return info.Partitions[0].LagMillis
		}
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 60_000, age())
		require.NoError(t, c.CommitGroup(within(t), "g", "t", map[uint32]uint64{0: 3}))
		require.Zero(t, age())
	})
}
