package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// The nodes of a testCluster copy 1 MiB per second.

const backlogFrame = 128 << 10

// fallBehind stops node 3, and gives each group except the first, which is like the metadata, a backlog of so many MiB.
func (c *testCluster) fallBehind(mib int) *vfs.Mem {
	mem := c.stop(3)
	pass(time.Second)
	for i := 1; i < c.groups; i++ {
		for range mib << 20 / backlogFrame {
			publish(c.t, c.leaderAmong(i, 1, 2).writer(i), backlogFrame)
		}
	}
	return mem
}

// held returns how many messages node 3 has in all groups.
func (c *testCluster) held() (n int) {
	for i := range c.groups {
		n += int(c.node(3).group(i).Log().Written().Offset)
	}
	return n
}

func TestCatchingUpSharesTheCopyRateAmongPartitionsAndLeaders(t *testing.T) {
	withCluster(t, 5, func(t *testing.T, c *testCluster) {
		require.NoError(t, c.node(1).group(1).Transfer(t.Context(), 2))
		require.NoError(t, c.node(1).group(2).Transfer(t.Context(), 2))
		c.start(3, c.fallBehind(2))
		pass(3500 * time.Millisecond)
		require.InDelta(t, 4<<20, c.held()*backlogFrame, 1<<20)
		pass(7 * time.Second)
		for i := 1; i < c.groups; i++ {
			c.requireOffset(i, 16)
		}
		require.InDelta(t, 8<<20, c.node(3).Stats().CopiedBytes, 1<<20)
		require.Zero(t, c.node(3).Stats().Elections)
		for _, id := range []int{1, 2} {
			b := c.node(id).budget(3)
			b.mu.Lock()
			left := []int64{b.inFlight, b.wanted}
			b.mu.Unlock()
			require.Equal(t, []int64{0, 0}, left, "every permit was released")
		}
	})
}

func TestAReplicaCatchesUpUnderALoadAboveTheCopyRate(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		c.start(3, c.fallBehind(3))
		for i := range 100 { // 2.5 MiB per second
			end := publish(t, c.node(1).writer(1), backlogFrame)
			pass(50 * time.Millisecond)
			lag := int(end.Offset) - c.held()
			if i == 10 {
				require.Greater(t, lag, 8)
			} else if i > 90 {
				require.Zero(t, lag)
			}
		}
	})
}

func TestAReplicaThatCommitsDependOnIsNotLimited(t *testing.T) {
	for name, fault := range map[string]func(*testCluster) (undo func()){
		"the other follower stops": func(c *testCluster) func() { c.stop(2); return func() {} },
		"the leader stops":         func(c *testCluster) func() { c.stop(1); return func() {} },
		"the other follower's disk hangs": func(c *testCluster) func() {
			stall := make(chan struct{})
			c.node(2).stall.Store(&stall)
			_, err := c.node(1).writer(1).Append(messageEntry("k", nil), true)
			require.NoError(c.t, err)
			return func() { close(stall) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 2, func(t *testing.T, c *testCluster) {
				c.start(3, c.fallBehind(6))
				pass(500 * time.Millisecond)
				require.Less(t, c.held(), 24)
				defer fault(c)()
				pass(2 * time.Second)
				require.GreaterOrEqual(t, c.held(), 48)
			})
		})
	}
}
