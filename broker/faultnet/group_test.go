package faultnet_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
)

// committedInAll sums up where the group stands. The broker is asked: the answer to the last commit of a partition may
// be lost with the member's session, and then its next owner has nothing left to commit.
func committedInAll(t *testing.T, c *client.Client) (sum uint64) {
	list, err := c.Committed(within(t), "g", "t")
	assert.NoError(t, err)
	for _, p := range list {
		if p.Committed != protocol.NoStop {
			sum += p.Committed
		}
	}
	return sum
}

// Members of a group over a bad network: every message is handled, and what was committed is handled by nobody again.
func TestMembersOverABadNetworkLeaveNothingOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 4
		b := testenv.Start(t)
		good := inMemory.open(t, b.Addr())
		topic(t, b, partitions)
		net := inMemory.proxy(t, b.Addr(), dice)
		l := newLedger()
		var mu sync.Mutex
		handled := map[string]int{}
		committed := make([]map[uint32]uint64, partitions) // answered, by epoch
		for i := range committed {
			committed[i] = map[uint32]uint64{}
		}
		behind := func(partition, epoch uint32) (most uint64) { // what owners up to an epoch were told to have committed
			for e, end := range committed[partition] {
				if e <= epoch {
					most = max(most, end)
				}
			}
			return most
		}
		working, done := context.WithCancel(within(t))
		var members, senders sync.WaitGroup
		for range 3 {
			g, err := inMemory.open(t, net.Addr()).JoinGroup("g", []string{"t"}, client.InitialPosition(protocol.Start), client.ManualCommit())
			require.NoError(t, err)
			members.Go(func() {
				for batch, err := range g.Batches(working) {
					if err != nil {
						assert.ErrorIs(t, err, context.Canceled)
						return
					}
					mu.Lock()
					assert.GreaterOrEqual(t, batch.First(), behind(batch.Partition(), batch.Epoch()), "an owner begins where those before it came to")
					mu.Unlock()
					for r := range batch.Records() {
						mu.Lock()
						handled[string(r.Value)]++
						mu.Unlock()
					}
					end := batch.End()
					if batch.Commit(working) == nil {
						mu.Lock()
						committed[batch.Partition()][batch.Epoch()] = end
						mu.Unlock()
					}
				}
			})
		}
		p, err := inMemory.open(t, net.Addr()).NewProducer(client.BatchRecords(5), client.MaxBuffered(30, 1<<20), client.DeliveryTimeout(patience))
		require.NoError(t, err)
		senders.Go(func() {
			l.sends(t, p, "a", partitions, func() bool { return net.Ended() > 30 || t.Failed() })
			assert.NoError(t, p.Close(within(t)))
		})
		senders.Wait()
		n := l.acked(t)
		heal(net)
		testenv.Sleep(recovery)
		require.EqualValues(t, n, committedInAll(t, good))
		done()
		members.Wait()
		require.Len(t, handled, n)
		l.whole(t, good)
	})
}
