package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The archive is empty at the first check, and fills while the new replica cannot catch up.
func TestMoveChecksTheArchivesAgainAfterThePromotion(t *testing.T) {
	var full atomic.Pointer[clustertest.Node]
	var failing atomic.Bool
	failCopies := failArchiveCopies(&failing).Fault
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createAudit(t, c, 2)
		leader := c.Leader("audit", 0) // it stays, because a new leader would repeat the first check
		from, to := c.Others(leader)[0], c.Others(leader)[1]
		if storesFirst(to, "audit") {
			from, to = to, from
		}
		full.Store(to)
		failing.Store(true)
		require.NoError(t, moveAudit(t, from, to))
		testenv.Sleep(5 * time.Second)
		require.Same(t, leader, fillAudit(t, c))
		full.Store(nil)
		awaitProblem(c, leader, "no replica is dropped yet, because node "+to.Addr+" cannot copy the archive")
		require.True(t, storesFirst(from, "audit"))

		failing.Store(false)
		awaitMoved(c, "audit")
		testenv.Sleep(time.Minute) // until the node may lead again
		require.Equal(t, auditKeys, historyOn(t, c, to, "audit"))
	}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
		if n == full.Load() && strings.HasPrefix(op.Name, "topics/audit.") && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
			return syscall.ENOSPC
		}
		return failCopies(n, op)
	}})
}
