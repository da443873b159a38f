package sim

import (
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// chooseFailover returns a failover in place of two thirds of the other faults, if the seed has frequent ones.
func (c *simCluster) chooseFailover(rng *rand.Rand) (chosen fault, ok bool) {
	if c.size < 3 || !c.run.Fault("frequent_failovers", 10) || rng.IntN(3) == 0 {
		return fault{}, false
	}
	return fault{name: "failover", victim: busiestLeader, inject: failOver}, true
}

// failOver isolates a node until its partitions have other leaders. It then has to truncate what it could not commit,
// or needs a snapshot.
func failOver(c *simCluster, n *node, rng *rand.Rand) {
	c.run.BeginOutage("isolate")
	n.Isolate()
	c.pass(workload.Between(rng, 2500*time.Millisecond, 4*time.Second))
	c.Heal()
}

// busiestLeader returns the leader of the partition in which n has created the most segments, because its uncommitted
// tail is the most likely to span several. It returns n if that leader is unknown or down.
func busiestLeader(c *simCluster, n *node) *node {
	dir := n.disk.busiestLog()
	_, topic, isTopic := catalog.Split(path.Base(path.Dir(dir)))
	number, err := strconv.ParseUint(path.Base(dir), 10, 32)
	if !isTopic || err != nil {
		return n
	}
	leader, _ := n.Member.Leader(meta.PartitionID{Topic: topic, Partition: uint32(number)})
	running := c.running()
	if i := slices.IndexFunc(running, func(other *node) bool { return other.Member.Self() == leader }); i >= 0 {
		return running[i]
	}
	return n
}
