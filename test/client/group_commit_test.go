package client_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// TestGroupCommitFromBeforeASeekIsFenced: the group is moved while the loop has a batch, and the member gets the
// partition back at once. What is committed for the batch is of the time before.
func TestGroupCommitFromBeforeASeekIsFenced(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 10)
		got := make(chan struct{}, 10)
		g := joinGroup(t, c, client.ManualCommit(), client.WithGroupHooks(client.GroupHooks{Assigned: func(string, []uint32) { got <- struct{}{} }}))
		admin := another(t, b.Addr())
		rounds := 0
		for batch, err := range g.Batches(within(t)) {
			require.NoError(t, err)
			if rounds++; rounds == 1 {
				<-got
				require.NoError(t, batch.CommitAt(within(t), 6))
				require.ErrorIs(t, batch.CommitAt(within(t), batch.End()+1), protocol.BadRequest)
				_, err := admin.SeekGroup(within(t), "g", "t", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
				require.NoError(t, err)
				<-got // this member has it again
				synctest.Wait()
				require.False(t, batch.Held())
				require.ErrorIs(t, batch.CommitAt(within(t), 7), client.ErrFenced)
				require.ErrorIs(t, g.Commit(within(t), "t", 0, 7), client.ErrFenced)
				committed(t, c, 0)
				continue
			}
			require.Zero(t, batch.First())
			require.NoError(t, g.Commit(within(t), "t", 0, 3))
			committed(t, c, 3)
			break
		}
		require.Equal(t, 2, rounds)
	})
}

// TestGroupCommitIsSafeConcurrentlyWithRecords: with the race detector, Commit while Records shortens the batch.
func TestGroupCommitIsSafeConcurrentlyWithRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 10)
		admin := another(t, b.Addr())
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		var others sync.WaitGroup
		defer others.Wait()
		for batch, err := range joinGroup(t, c, client.ManualCommit()).Batches(ctx) {
			require.NoError(t, err)
			n := 0
			for range batch.Records() {
				if n++; n > 1 {
					continue
				}
				_, err := admin.SeekGroup(within(t), "g", "t", []protocol.OffsetsItem{{Position: protocol.Start}}, false)
				require.NoError(t, err)
				others.Go(func() {
					for range 100 {
						_ = batch.Commit(ctx)
					}
				})
				synctest.Wait()
				require.False(t, batch.Held())
			}
			require.Equal(t, uint64(1), batch.End(), "what was not handed out is not of it")
			break
		}
	})
}

// Other commits are monotonic, so the member must know where its predecessor stopped.
func TestGroupFirstCommitOfANewOwnerCanMoveBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := open(t, testenv.Start(t).Addr())
		topicOf(t, c, 1)
		share(t, c, 1, 10)
		for _, offset := range []uint64{8, 2} {
			g := joinGroup(t, c, client.ManualCommit())
			for _, err := range g.Batches(t.Context()) {
				require.NoError(t, err)
				require.NoError(t, g.Commit(t.Context(), "t", 0, offset))
				break
			}
			positions, err := c.Committed(t.Context(), "g", "t")
			require.NoError(t, err)
			require.Equal(t, offset, positions[0].Committed)
		}
	})
}
