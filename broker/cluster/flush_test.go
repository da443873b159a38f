package cluster_test

import (
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/disktest"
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
		require.NoError(t, change(t, c.Nodes[0].Client(), "", adminwire.Change{Action: adminwire.Remove, Node: c.Nodes[3].Addr}))
		c.Await("the removal", func() bool { return atRemoval.Load() != nil })
		for seed := range uint64(16) {
			_, err := atRemoval.Load().Crash(rand.New(rand.NewPCG(seed, 1))).Stat("REMOVED")
			require.NoError(t, err)
		}
	}, clustertest.Options{Nodes: 4, Cluster: func(n *clustertest.Node, o *cluster.Options) {
		o.Removed = func(bool) { atRemoval.Store(n.Disk.CrashClean()) }
	}})
}

// If the mark returned after a power cut, the edit would be proposed again and could undo later changes.
func TestOfflineEditIsProposedOnlyOnceItsMarkIsDurablyRemoved(t *testing.T) {
	var failing atomic.Bool
	options := clustertest.WithAuth(t)
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if op.Kind == vfs.OpRemove && op.Name == "ACCESS.edited" {
			failing.Store(true)
		}
		if failing.Load() && n.Index == 0 && op.Kind == vfs.OpSyncDir && op.Name == "." {
			return syscall.EIO
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Nodes[0].Stop()
		addOffline(t, c.Nodes[0], "offline")
		c.Nodes[0].Start()
		c.Await("the removal of the mark", failing.Load)
		testenv.Sleep(time.Second)
		failing.Store(false)
		c.Settle()
		for u, err := range c.Nodes[1].Client(asRoot).Users(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "root", u.Name)
		}
	}, options)
}
