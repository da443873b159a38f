package cluster_test

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestDroppingAReplicaThatItsNodeCannotOpen(t *testing.T) {
	for name, archive := range map[string]uint64{"without an archive": 0, "with an archive": 1} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Pointer[clustertest.Node]
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				create(t, c.Client(), "orders", 1, setting(protocol.SettingReplicas, 3), setting(protocol.SettingArchive, archive))
				publish(t, c.Client(), "orders", 0, 10)
				leader := c.Leader("orders", 0)
				others := c.Others(leader)
				others[0].Stop()
				broken.Store(others[0])
				others[0].Start()
				testenv.Sleep(5 * time.Second)
				reassign(t, leader, "orders", meta.Move{Nodes: idsOf(leader, others[1])})
				if archive != 0 {
					awaitProblem(c, leader, "stop the node to give up its archive")
					others[0].Stop()
				}
				awaitMoved(c, "orders")
			}, clustertest.Options{Fault: func(n *clustertest.Node, op vfs.Op) error {
				if n == broken.Load() && strings.Contains(op.Name, "orders") && strings.Contains(op.Name, "/0/") {
					return syscall.EACCES
				}
				return nil
			}})
		})
	}
}
