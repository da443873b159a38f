package cluster_test

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message/clusterinfo"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/internal/testenv/disktest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestArchivesThatARecoveryGathersAreDurable(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 3)
		survivor := fillAudit(t, c)
		holder := c.Others(survivor)[0]
		archiveOnlyOn(t, c, holder)
		holder.Stop()
		_, err := cluster.Recover(t.Context(), recovery(c, survivor, holder))
		require.NoError(t, err)
		require.NotEmpty(t, filesEnding(survivor.Disk, "damaged", ".wal"))
		disktest.RequireDurable(t, survivor.Disk, "damaged")

		survivor.Start()
		require.Equal(t, auditKeys, historyOn(t, c, survivor, "audit"))
		require.Empty(t, filesEnding(survivor.Disk, "damaged", ""))
		disktest.RequireDurable(t, survivor.Disk, "damaged")
	})
}

func TestMarkOfARemovedNodeIsDurable(t *testing.T) {
	var atRemoval atomic.Pointer[vfs.Mem]
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		require.NoError(t, change(t, c.Nodes[0].Client(), "", clusterinfo.Change{Action: clusterinfo.Remove, Node: c.Nodes[3].Addr}))
		c.Await("the removal", func() bool { return atRemoval.Load() != nil })
		for seed := range uint64(16) {
			_, err := atRemoval.Load().Crash(rand.New(rand.NewPCG(seed, 1))).Stat("REMOVED")
			require.NoError(t, err)
		}
	}, clustertest.Options{Nodes: 4, Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Removed = func(bool) { atRemoval.Store(n.Disk.CrashClean()) }
	}})
}
