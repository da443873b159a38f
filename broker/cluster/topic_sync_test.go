package cluster_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The topic has one replica, so two nodes have only its directory.
func TestFailedSyncOfTheTopicsDirectoryIsRepeated(t *testing.T) {
	var renamed, unsynced [3]atomic.Bool
	fault := func(n *clustertest.Node, op vfs.Op) error {
		switch {
		case op.Kind == vfs.OpRename && strings.Count(op.Name, "/") == 1 && strings.HasPrefix(op.Name, catalog.Root+"/single."):
			renamed[n.Index].Store(true)
		case op.Kind == vfs.OpSyncDir && op.Name == catalog.Root:
			fails := renamed[n.Index].Swap(false)
			unsynced[n.Index].Store(fails)
			if fails {
				return errors.New("failed sync")
			}
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		requireSynced := func() {
			t.Helper()
			time.Sleep(time.Minute)
			for i := range unsynced {
				require.False(t, unsynced[i].Load(), "node %d", i)
			}
		}
		_, err := c.Client().EnsureTopic(t.Context(), "single", client.TopicPartitions(1), client.TopicReplicas(1))
		require.NoError(t, err)
		requireSynced()
		require.NoError(t, c.Client().DeleteTopic(t.Context(), "single"))
		requireSynced()
	}, clustertest.Options{Fault: fault})
}
