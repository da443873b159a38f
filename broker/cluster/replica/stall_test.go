package replica

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestLeadersWhoseWorkersAreBlockedAreReplaced(t *testing.T) {
	const groups = workers + 2
	for _, blocked := range []int{1, workers} {
		withCluster(t, groups, func(t *testing.T, c *testCluster) {
			old, disk := c.node(1), make(chan struct{})
			release := sync.OnceFunc(func() { close(disk) })
			defer release()
			for i := range blocked {
				old.group(i).post(func() { <-disk })
			}
			for range 5 {
				if blocked < workers { // the disk works, so the node keeps its other leaderships
					publish(t, old.writer(groups-1), 10)
				}
				pass(time.Second)
			}
			for i := range groups {
				if i >= blocked && blocked < workers {
					publish(t, old.writer(i), 10)
					continue
				}
				publish(t, c.leaderAmong(i, 2, 3).writer(i), 10)
				_, err := old.writer(i).Committed()
				require.ErrorIs(t, err, protocol.UnknownOutcome, "the Writer of partition %d is closed", i)
			}
			release()
			pass(3 * time.Second)
			for i := range groups {
				c.leaderAmong(i, 1, 2, 3)
				if i < groups-1 {
					c.requireOffset(i, 1)
				}
			}
		})
	}
}

func TestUnfitLeaderServesIfItsSuccessorCannot(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		fit := c.node(2)
		fit.mu.Lock()
		fit.refuse = errors.New("the state cannot be restored")
		fit.mu.Unlock()
		for _, n := range c.nodes {
			n.PeerUnfit(1, WrongClock)
			n.PeerUnfit(3, WrongClock)
		}
		pass(5 * time.Second)
		publish(t, c.leaderAmong(0, 1, 3).writer(0), 10)
		require.LessOrEqual(t, fit.Stats().LeaderChanges, uint64(2), "each unfit node has tried once")

		fit.mu.Lock()
		fit.refuse = nil
		fit.mu.Unlock()
		pass(10 * time.Second)
		c.requireLeader(2)
	})
}

// Stepping down calls the host, which can wait for a lock that a hung append holds.
func TestWorkerThatBlocksOnAStalledDiskGetsNoFurtherTime(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		old, disk := c.node(1), make(chan struct{})
		defer close(disk)
		old.group(0).post(func() { <-disk })
		pass(3 * time.Second)
		old.group(1).post(func() { <-disk })
		pass(2 * time.Second)
		publish(t, c.leaderAmong(1, 2, 3).writer(1), 10)
	})
}
