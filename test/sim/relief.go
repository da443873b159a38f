package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const (
	reliefMessage = 256 << 10
	// reliefTime outlasts the pauses of balancing after an operator's move and after a node's repeated failures.
	reliefTime = 60 * time.Minute
	// reliefRest is for how long nothing may move before balancing counts as finished. It outlasts the 640 s for
	// which an idle log can keep its preallocated space, which balancing ignores and the model cannot tell from data.
	reliefRest = 11 * time.Minute
	// foreignFile belongs to another program on the disk of the new node.
	foreignFile = "foreign"
)

// relievesDisks reports whether the seed runs checkRelief, for which the nodes have a small reserve.
func (c *simCluster) relievesDisks() bool {
	return c.hold == "" && c.size >= 3 && c.run.On("relief", 2)
}

// reliever fills most of each disk with a few large partitions, adds a node, and watches the replicas.
type reliever struct {
	*run
	rng     *rand.Rand
	topics  []*workload.KeptTopic
	history model.Balancing
	added   *node
}

// checkRelief requires that a new node relieves full disks, that the replicas then stay, and that they lose nothing.
// No move may fill a disk.
func (r *run) checkRelief() bool {
	if !r.cluster.relievesDisks() {
		return true
	}
	f := &reliever{run: r, rng: r.Rand("relief")}
	f.history = model.Balancing{Disks: map[string]model.NodeDisk{}, Bytes: map[string]int64{}, Placements: map[string][][]string{}}
	defer f.stop()
	return r.Phase("fill most of the disks", f.fill) &&
		r.Phase("add a node", f.addNode) &&
		r.Phase("relieve the disks", f.watch) &&
		r.Phase("read the moved partitions", f.verify)
}

func (f *reliever) fill(ctx context.Context) error {
	// With empty topics, the counts can become even without moving any bytes.
	for i := range 8 {
		t, err := f.env.NewKeptTopic(ctx, fmt.Sprint("empty-", i))
		if err != nil {
			return err
		}
		t.Exit()
	}
	for i := range 3 + f.rng.IntN(4) {
		t, err := f.env.NewKeptTopic(ctx, fmt.Sprint("bulk-", i))
		if err != nil {
			return err
		}
		f.topics = append(f.topics, t)
		for range 4 + f.rng.IntN(12) {
			if err := workload.Eventually(ctx, func() error { return t.Publish(ctx, "k", reliefMessage) }); err != nil {
				return err
			}
			f.history.Bytes[t.Topic] += reliefMessage
		}
	}
	f.cluster.pass(30 * time.Second) // idle logs free the space that they have allocated ahead
	return f.cluster.recover(ctx)
}

// addNode gives the disks sizes at which the fullest is about two thirds full, and starts a node with an empty one.
func (f *reliever) addNode(ctx context.Context) error {
	c := f.cluster
	var most uint64
	for _, n := range c.members() {
		most = max(most, n.Disk.Used())
	}
	// Balancing would take ten minutes to believe that the disks' sizes and use have jumped, unless it starts afresh.
	for _, n := range c.running() {
		n.Member.SetBalance(cluster.BalanceOff)
	}
	f.added = c.addNode()
	differ := f.On("relief.sizes", 50)
	for _, n := range c.members() {
		percent := 150
		if differ {
			percent = 130 + f.rng.IntN(100)
		}
		n.harm.fillDisk()
		n.Disk.SetCapacity(most * uint64(percent) / 100)
		f.Note(n.String(), "uses %d bytes of %d", n.Disk.Used(), most*uint64(percent)/100)
	}
	c.pass(10 * time.Second)
	c.balancesAll = true
	for _, n := range c.running() {
		n.Member.SetBalance(cluster.BalanceAll)
	}
	c.restart(f.added)
	if f.On("relief.crowded", 40) {
		c.pass(20 * time.Second) // balancing has measured the empty disk, and has moved nothing yet
		if err := f.crowd(); err != nil {
			return err
		}
	}
	return c.recover(ctx)
}

// crowd lets another program take so much of the new disk that the largest replica is smaller than the free space, but
// fits only in the reserve.
func (f *reliever) crowd() error {
	disk := f.added.Disk
	free, _, err := disk.Space()
	if err != nil {
		return err
	}
	left := slices.Max(slices.Collect(maps.Values(f.history.Bytes))) + smallReserve/8
	if int64(free) <= left || left < 2*smallReserve {
		return nil
	}
	file, err := disk.Create(foreignFile)
	if err != nil {
		return err
	}
	f.Note(f.added.String(), "has %d bytes left by another program", left)
	f.Reach("new disk crowded by another program")
	_, err = file.WriteAt(make([]byte, int64(free)-left), 0)
	return errors.Join(err, file.Close())
}

// requireRoom requires that no node is full which balancing has given a replica. Nothing is published meanwhile.
func (f *reliever) requireRoom() {
	for _, n := range f.cluster.running() {
		filled := f.history.Gained(n.Member.Self().String()) && n.Broker.Health().DiskFull
		f.Require(!filled, "balance/fills", "balancing has filled the disk of %v: %v", n, f.history.Placements)
	}
}

// watch records the placements until balancing has nothing left to do, and judges them. It outlasts its phase's context.
func (f *reliever) watch(context.Context) error {
	c := f.cluster
	interrupt := f.On("relief.restart", 40)
	busy := f.Now()
	for end := busy + reliefTime; f.Now() < busy+reliefRest; c.pass(2 * time.Second) {
		if f.Now() > end || f.Failed() {
			return fmt.Errorf("balancing does not end: %v", f.history.Placements)
		}
		f.requireRoom()
		if slices.ContainsFunc(c.running(), isBalancing) {
			busy = f.Now()
		}
		if !f.notePlacements() {
			continue
		}
		busy = f.Now()
		if interrupt {
			interrupt = false
			workload.OneOf(f.rng, kill, powerCut, stop)(c, workload.OneOf(f.rng, c.running()...), f.rng)
			c.heal()
		}
	}
	for _, n := range c.members() {
		free, size, err := n.Disk.Space()
		if err != nil {
			return err
		}
		f.history.Disks[n.Member.Self().String()] = model.NodeDisk{Zone: c.zoneOf(n.Index), Size: int64(size), Used: int64(size - free)}
		f.Note(n.String(), "uses %d bytes of %d", size-free, size)
	}
	f.Report(f.history.Check())
	return nil
}

// isBalancing reports whether a node says that it has replicas left to move.
func isBalancing(n *node) bool {
	for _, stat := range n.Member.Stats() {
		if stat.Name == "cluster_replicas_uneven" {
			return stat.Value > 0
		}
	}
	return false
}

// notePlacements records the replicas of the topics, and reports whether one has moved.
func (f *reliever) notePlacements() (moved bool) {
	for _, t := range f.topics {
		newest := f.cluster.newestPlacement(t.Topic)
		var nodes []string
		for _, node := range newest.Nodes() {
			nodes = append(nodes, node.String())
		}
		if f.history.Place(t.Topic, nodes) && len(f.history.Placements[t.Topic]) > 1 {
			f.Note(t.Name, "is placed on %v", nodes)
			f.Reach("large replica moved")
			moved = true
		}
	}
	return moved
}

// newestPlacement returns the first partition of a topic, from the node that knows its latest move.
func (c *simCluster) newestPlacement(topic string) (newest meta.Partition) {
	for _, n := range c.running() {
		if t := n.Member.Topic(topic); t != nil && t.Partitions[0].Version >= newest.Version {
			newest = t.Partitions[0]
		}
	}
	return newest
}

func (f *reliever) verify(ctx context.Context) error {
	if err := f.cluster.recover(ctx); err != nil {
		return err
	}
	for _, t := range f.topics {
		if _, err := t.Verify(ctx); err != nil {
			return err
		}
	}
	return f.cluster.compareReplicas(ctx)
}

func (f *reliever) stop() {
	for _, t := range f.topics {
		t.Exit()
	}
	for _, n := range f.cluster.members() {
		n.Disk.SetCapacity(0)
		_ = n.Disk.Remove(foreignFile) // most disks have none
	}
}
