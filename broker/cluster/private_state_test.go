//go:build !skiplong

package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
)

// These tests need methods that the internal tests add.

// Otherwise a power cut could bring back a rolled-back replica without its mark of damage.
func TestDistrustLastsUntilTheRaftStateIsFlushed(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		member := c.Nodes[0].Member
		c.Nodes[0].Stop() // which makes the flush fail
		trusted, err := member.AdmitAfterDistrust()
		require.ErrorIs(t, err, storage.ErrClosed)
		require.False(t, trusted)
	})
}

func TestSeedThatAnEarlierAttemptMovedIsFlushed(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		disk := vfs.NewMem()
		require.NoError(t, c.Nodes[0].Member.AdoptMovedSeed(disk))
		disktest.RequireDurable(t, disk, ".")
	}, clustertest.Options{Nodes: 1})
}

func TestNothingIsRemovedByAgeRightAfterTheTimeIsSetBack(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		first := c.Nodes[0]
		c.Await("a confirmed clock", first.Member.RemovesByAge)
		for _, n := range c.Nodes {
			n.SkewClock(-time.Hour)
		}
		testenv.Sleep(4 * time.Second)
		require.Equal(t, adminwire.ClockAgreed, clockIn(first.Status(""), first).State)
		require.False(t, first.Member.RemovesByAge())
		testenv.Sleep(3 * time.Second)
		require.True(t, first.Member.RemovesByAge())
	})
}
