package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// TestGroupStuckLoopLosesItsPartitions: a member whose loop does not come back answers all heartbeats, and would
// keep its partitions for ever.
func TestGroupStuckLoopLosesItsPartitions(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		admin := open(t, b.Addr())
		topicOf(t, admin, 1)
		share(t, admin, 1, 5)
		var stuck *client.GroupBatch
		var failed error
		for batch, err := range joinGroup(t, admin, client.MaxHold(time.Second)).Batches(within(t)) {
			failed = err
			if err != nil {
				break
			}
			stuck = batch
			for next, err := range joinGroup(t, another(t, b.Addr())).Batches(within(t)) { // it waits for the partition
				require.NoError(t, err)
				require.Zero(t, next.First(), "nothing of the batch was committed")
				require.Greater(t, next.Epoch(), batch.Epoch())
				require.NoError(t, next.Commit(within(t)))
				break
			}
			require.False(t, batch.Held())
		}
		require.ErrorIs(t, failed, client.ErrStuck)
		require.ErrorIs(t, stuck.Commit(within(t)), client.ErrFenced)
		at, err := admin.Committed(within(t), "g", "t", 0)
		require.NoError(t, err)
		require.EqualValues(t, 5, at[0].Committed)
	})
}

func TestGroupStopsAtTheStopAtOffsets(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 3)
		share(t, c, 3, 10)
		ctx, cancel := context.WithCancel(within(t))
		defer cancel()
		seen := map[uint32]uint64{}
		for batch, err := range joinGroup(t, c, client.StopAt("t", []uint64{4, 0})).Batches(ctx) {
			if err != nil {
				require.ErrorIs(t, err, context.Canceled)
				break
			}
			for rec := range batch.Records() {
				require.Equal(t, seen[rec.Partition], rec.Offset)
				seen[rec.Partition]++
			}
			if seen[0] == 4 && seen[2] == 10 {
				cancel()
			}
		}
		require.Equal(t, map[uint32]uint64{0: 4, 2: 10}, seen, "those behind the list have no end")
		at, err := c.Committed(within(t), "g", "t")
		require.NoError(t, err)
		require.Equal(t, []uint64{4, 0, 10}, []uint64{at[0].Committed, at[1].Committed, at[2].Committed})
	})
}

func TestGroupStartsFreshAfterDeletion(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := open(t, b.Addr())
		topicOf(t, c, 2)
		share(t, c, 2, 5)
		read := func() (records int) {
			for batch, err := range joinGroup(t, c).Batches(within(t)) {
				require.NoError(t, err)
				if batch.First() == 0 {
					require.NoError(t, batch.Commit(within(t)))
				}
				if records += int(batch.End() - batch.First()); records == 10 {
					_, err := c.DeleteGroup(within(t), "g")
					require.ErrorIs(t, err, protocol.Exists, "it has a member")
					break
				}
			}
			return records
		}
		for range 2 {
			require.Equal(t, 10, read())
			testenv.Sleep(time.Second) // its partitions are being given up
			n, err := c.DeleteGroup(within(t), "g")
			require.NoError(t, err)
			require.EqualValues(t, 2, n)
			info, err := c.DescribeGroup(within(t), "g")
			require.NoError(t, err)
			require.Empty(t, info.Partitions)
			for g, err := range c.Groups(within(t)) {
				require.NoError(t, err)
				require.NotEqual(t, "g", g.Name)
			}
		}
		_, err := c.DeleteGroup(within(t), "")
		require.ErrorIs(t, err, protocol.BadName)
	})
}

func TestGroupRebalanceWaitsForTheRecordInProgress(t *testing.T) {
	for partition := range uint32(2) { // one of them moves
		runSubtest(t, fmt.Sprint(partition), func(t *testing.T) {
			b := testenv.Start(t)
			c := open(t, b.Addr())
			topicOf(t, c, 2)
			m := client.Message{Topic: "t", Partition: client.Partition(partition)}
			require.NoError(t, producer(t, c).SendAtomic(t.Context(), m, m, m))
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
			defer cancel()
			started := make(chan uint64, 10)
			var members sync.WaitGroup
			join := func() {
				g := joinGroup(t, another(t, b.Addr()))
				members.Go(func() {
					for batch, err := range g.Batches(ctx) {
						if err != nil {
							return
						}
						for rec := range batch.Records() {
							started <- rec.Offset
							time.Sleep(4 * time.Minute)
						}
					}
				})
			}
			join()
			offsets := []uint64{<-started}
			join()
			members.Wait()
			close(started)
			for offset := range started {
				offsets = append(offsets, offset)
			}
			require.Equal(t, []uint64{0, 1, 2}, offsets)
		})
	}
}

func TestGroupStuckLoopDoesNotHoldUpARebalance(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		conn, m := enter(t, listenScript(t), client.MaxHold(time.Second))
		conn.tell(assigned(start(0, 1, 0)))
		conn.until("subscribe t/0:1 0")
		conn.Deliver(conn.subs["t/0"], 0, 4, clienttest.Stored(0, "a"))
		m.next()
		conn.tell(&protocol.GroupPush{Revoke: heldAt(0, 1), HeartbeatMillis: 500, SessionMillis: 60_000})
		conn.until("leave")
		m.done()
		require.ErrorIs(t, m.fails(), client.ErrStuck)
	})
}
