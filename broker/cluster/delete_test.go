package cluster_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// Two nodes are slow to apply the metadata. Together they could still commit messages to the deleted topic.
func TestMessagesPublishedAfterADeletionReachTheNewTopic(t *testing.T) {
	var stalled [3]atomic.Bool
	slow := func(n *clustertest.Node, op vfs.Op) error {
		if n.Index > 0 && strings.HasPrefix(op.Name, "topics/slow.") && !stalled[n.Index].Swap(true) {
			<-time.After(700 * time.Millisecond) // virtual time
		}
		return nil
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin, other := c.Nodes[0].Client(), c.Nodes[1].Client()
		create(t, admin, "t", 1)
		c.Settle()
		c.Transfer("", 0, c.Nodes[0])
		c.Transfer("t", 0, c.Nodes[1])

		_, err := c.Nodes[0].Broker.Create("slow", nil)
		require.NoError(t, err)
		require.NoError(t, admin.DeleteTopic(t.Context(), "t"))
		_, err = c.Nodes[0].Broker.Create("t", nil)
		require.NoError(t, err)
		publish(t, other, "t", 0, 3)
		c.Settle()
		require.Equal(t, numbers(0, 3), read(t, admin, "t"))
	}, clustertest.Options{Fault: slow})
}
