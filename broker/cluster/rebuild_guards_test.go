package cluster_test

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// heldCall blocks one call to a disk.
type heldCall struct{ free atomic.Pointer[chan struct{}] }

// arm makes the next wait last until release.
func (h *heldCall) arm() (release func()) {
	free := make(chan struct{})
	h.free.Store(&free)
	return sync.OnceFunc(func() { close(free) })
}

func (h *heldCall) wait() {
	if free := h.free.Swap(nil); free != nil {
		<-*free
	}
}

func TestRebuildWaitsWhileWritesAreBlocked(t *testing.T) {
	var bad badSectors
	var held heldCall
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if n.Index == 0 && op.Kind == vfs.OpSyncDir && op.Name == "topics" {
			held.wait()
		}
		return bad.fault(n, op)
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		release := held.arm()
		defer release()
		go func() { assert.NoError(t, c.Nodes[0].Broker.Disk().SyncDir("topics")) }()
		bad[0].Store(true)
		compareReplicas(t, c.Client(), "orders")
		awaitProblem(c, c.Nodes[1], "writes to the disk are blocked")
		require.True(t, bad[0].Load(), "the replica was set aside")
		release()
		awaitRebuilds(t, c, c.Nodes[0], 1)
	}, clustertest.Options{Fault: fault})
}

func TestMetadataWithABlockedReadIsNotRebuilt(t *testing.T) {
	var held heldCall
	fault := func(n *clustertest.Node, op vfs.Op) error {
		if n.Index == 0 && op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "meta/") && strings.HasSuffix(op.Name, ".wal") {
			held.wait()
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		release := held.arm()
		defer release()
		compareReplicas(t, c.Nodes[1].Client(), "")
		testenv.Sleep(65 * time.Second)
		require.Contains(t, problemsOf(c.Nodes[0]), "cannot be rebuilt now")
		release()
		awaitRebuilds(t, c, c.Nodes[0], 0)
	}, clustertest.Options{Fault: fault})
}

func TestReplicaThatRecoversWhileItsRebuildWaitsForTheMetadataIsKept(t *testing.T) {
	var segment, metadata heldCall
	fault := func(n *clustertest.Node, op vfs.Op) error {
		switch {
		case n.Index != 0:
		case readsSegment(op):
			segment.wait()
		case op.Kind == vfs.OpRead && strings.HasPrefix(op.Name, "meta/"):
			metadata.wait()
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		storeOrders(t, c)
		releaseSegment, due := segment.arm(), time.Now().Add(time.Minute)
		defer releaseSegment()
		compareReplicas(t, c.Client(), "orders")
		testenv.Sleep(time.Until(due) - 200*time.Millisecond)
		releaseMetadata := metadata.arm()
		defer releaseMetadata()
		var creating sync.WaitGroup
		creating.Go(func() { create(t, c.Nodes[1].Client(), "other", 1) })
		testenv.Sleep(1500 * time.Millisecond)
		assert.Nil(t, c.Nodes[0].Member.Topic("other"), "the metadata must lag")
		releaseSegment()
		testenv.Sleep(1500 * time.Millisecond)
		releaseMetadata()
		creating.Wait()
		testenv.Sleep(5 * time.Second)
		awaitRebuilds(t, c, c.Nodes[0], 0)
	}, clustertest.Options{Fault: fault})
}
