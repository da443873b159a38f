package replica

import (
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
