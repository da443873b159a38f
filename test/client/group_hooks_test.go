package client_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestGroupHookCommitSurvivesAReconnect: the connection ends while a hook commits; the member makes another one
// meanwhile, and the commit takes effect.
func TestGroupHookCommitSurvivesAReconnect(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 10)
		l := &line{}
		var g *client.Group
		said := make(chan error, 2)
		commit := func(offset uint64) func(string, []uint32) {
			return func(topic string, _ []uint32) {
				l.drop()
				said <- g.Commit(context.Background(), topic, 0, offset)
			}
		}
		g = joinGroup(t, another(t, b.Addr(), client.Dialer(l.dial)), client.ManualCommit(), client.WithGroupHooks(client.GroupHooks{Assigned: commit(3), Revoking: commit(7)}))
		for batch, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			require.NoError(t, <-said, "of Assigned, before the first record")
			committed(t, c, 3)
			require.EqualValues(t, 3, batch.First())
			break
		}
		require.NoError(t, <-said, "of Revoking, before the loop is over")
		committed(t, c, 7)
	})
}

// TestGroupHookCommitEndsWithItsMember: there is no broker any more.
func TestGroupHookCommitEndsWithItsMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 10)
		l := &line{}
		var g *client.Group
		said := make(chan error, 1)
		g = joinGroup(t, another(t, b.Addr(), client.Dialer(l.dial)), client.ManualCommit(), client.WithGroupHooks(client.GroupHooks{Revoking: func(topic string, _ []uint32) {
			l.kill()
			said <- g.Commit(context.Background(), topic, 0, 7)
		}}))
		for _, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			break
		}
		var failed *client.CommitError
		require.ErrorAs(t, <-said, &failed)
	})
}

// TestGroupHooksMayModifyTheirArguments: the lists of partitions are the caller's, and no part of what the member knows.
func TestGroupHooksMayModifyTheirArguments(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 4)
		share(t, c, 4, 5)
		told := 0
		spoil := func(_ string, partitions []uint32) {
			told += len(partitions)
			for i := range partitions {
				partitions[i] = 99
			}
		}
		g := joinGroup(t, c, client.WithGroupHooks(client.GroupHooks{Assigned: spoil, Revoking: spoil}))
		seen := map[uint32]int{}
		for batch, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			for r := range batch.Records() {
				seen[r.Partition]++
			}
			if len(seen) == 4 && seen[0]+seen[1]+seen[2]+seen[3] == 20 {
				break
			}
		}
		require.Equal(t, map[uint32]int{0: 5, 1: 5, 2: 5, 3: 5}, seen)
		require.Equal(t, 8, told, "assigned, and given up at the end")
	})
}
