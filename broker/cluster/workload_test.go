package cluster_test

import (
	"testing"

	"github.com/millrace-mq/millrace/test/sim/workload"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// loadTopics are topics of underLoad that exist from its start.
var loadTopics = []string{"jobs", "orders", "admin"}

// underLoad calls events while the simulation's clients use a queue and a group, and create and delete queues. The
// model then judges what they were told. Tests use it for sequences of faults that the simulation does not have.
func underLoad(t *testing.T, c *clustertest.Cluster, seed uint64, events func()) {
	t.Helper()
	brokers := workload.Brokers{Dial: c.Dial}
	for _, n := range c.Nodes {
		brokers.Addrs = append(brokers.Addrs, n.Addr)
	}
	load := workload.StartTest(t, workload.TestOptions{
		Seed:      seed,
		Brokers:   brokers,
		Workloads: []string{"jobs", "groups", "admin"},
		With: []string{"routing", "work.lease_committed", "work.settle_NACKED", "work.settle_DYING", "work.delay_changes",
			"orders.partitions=2", "groups.members=2", "groups.commits=manual", "admin.queues=1"},
	})
	events()
	c.Settle()
	load.Finish()
}
