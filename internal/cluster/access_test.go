package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/internal/testenv/clustertest"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestAUserIsRemovedOnANodeThatCannotWriteItsAccessFile(t *testing.T) {
	var full atomic.Bool
	options := withAuth(t)
	options.Fault = func(n *clustertest.Node, op vfs.Op) error {
		if full.Load() && n.Index == 2 && op.Kind == vfs.OpCreate && strings.Contains(op.Name, guard.File) {
			return syscall.ENOSPC
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin, node := c.Nodes[0].Client(asRoot), c.Nodes[2]
		stored := func() bool {
			g, err := guard.Open(node.Disk, func() int64 { return 1 }, nil)
			require.NoError(t, err)
			return g.Table().User("ann") != nil
		}
		tokenUser(t, admin, "ann")
		full.Store(true)
		require.NoError(t, admin.DeleteUser(t.Context(), "ann"))
		for user, err := range node.Client(asRoot).Users(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, "root", user.Name)
		}
		require.True(t, stored())

		full.Store(false)
		c.Await("the file to be written", func() bool { return !stored() })
	}, options)
}
