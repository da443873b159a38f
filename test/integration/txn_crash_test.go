package integration

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// isStep reports whether a crash before op differs from one after it.
func isStep(op vfs.Op) bool {
	return slices.Contains([]vfs.OpKind{vfs.OpWrite, vfs.OpWritev, vfs.OpSync, vfs.OpRename}, op.Kind)
}

// startOn runs a broker on a disk.
func startOn(t *testing.T, disk vfs.FS) *brokertest.Broker {
	return testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS, o.JournalBytes = disk, 1<<20 }})
}

// image is what a crash at one step leaves, and what callers had been told until then.
type image struct {
	step string
	disk *vfs.Mem
	told map[string]error
}

// camera takes an image at every stride-th step while it is on.
type camera struct {
	on     atomic.Bool
	stride int
	told   func() map[string]error

	mu     sync.Mutex
	rng    *rand.Rand
	steps  int
	images []image
}

func (c *camera) watch(disk *vfs.Mem) vfs.FS {
	return vfs.Fault(disk, func(op vfs.Op) error {
		if !c.on.Load() || !isStep(op) {
			return nil
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.steps++; c.steps%c.stride == 0 {
			told := c.told()
			c.images = append(c.images, image{"power cut before " + op.String(), disk.Crash(c.rng), told}, image{"kill before " + op.String(), disk.CrashClean(), told})
		}
		return nil
	})
}

func (c *camera) stop() []image {
	c.on.Store(false)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.images
}

// TestCrashAtEveryStep recovers from a kill and a power cut before each write, fsync and rename of a workload. The long
// run also crashes each of those recoveries.
func TestCrashAtEveryStep(t *testing.T) {
	const n = 4
	for seed := 0; seed < 6; seed += soak.Step(6) {
		rng := rand.New(rand.NewPCG(uint64(seed), 1))
		var images []image
		testenv.Run(t, func(t *testing.T) {
			var l ledger
			cam := &camera{stride: soak.Step(9), told: l.copy, rng: rng}
			c := startOn(t, cam.watch(vfs.NewMem())).Client()
			prepare(t, c, n, client.TopicDurability([]protocol.Level{protocol.LevelWritten, protocol.LevelDurable}[seed%2]), client.TopicSegmentBytes(1<<20))
			cam.on.Store(true)
			stop := l.start(t, c, n)
			testenv.Sleep(5 * time.Second)
			stop()
			images = cam.stop()
			require.Len(t, l.copy(), 3*n)
			verify(t, c, n, l.copy())
		})
		require.NotEmpty(t, images)
		recoverFrom := func(i image, again bool) (later []image) {
			testenv.Run(t, func(t *testing.T) {
				defer func() {
					if t.Failed() {
						t.Logf("seed %d: %s", seed, i.step)
					}
				}()
				cam := &camera{stride: 7 + rng.IntN(20), told: func() map[string]error { return i.told }, rng: rng}
				cam.on.Store(again)
				c := startOn(t, cam.watch(i.disk)).Client()
				testenv.Sleep(10 * time.Second)
				later = cam.stop()
				verify(t, c, n, i.told)
			})
			return later
		}
		for _, first := range images {
			for _, second := range recoverFrom(first, soak.Enabled()) {
				second.step = first.step + ", then " + second.step
				recoverFrom(second, false)
			}
		}
	}
}

// TestFailoverAtEveryStep strikes the node that is about to perform the n-th write or fsync of a workload. Sources,
// targets and the client are on different nodes.
func TestFailoverAtEveryStep(t *testing.T) {
	const n, steps = 3, 150
	faults := []string{"kill", "power cut", "isolation", "transfer", "power cut of all"}
	for i := 7; i < steps*len(faults); i += soak.Step(121) {
		step, fault := int64(i/len(faults)+1), faults[i%len(faults)]
		t.Run(fmt.Sprint(fault, " at step ", step), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) { failover(t, n, step, fault, rand.New(rand.NewPCG(uint64(i), 2))) })
		})
	}
}

func failover(t *testing.T, n int, step int64, fault string, rng *rand.Rand) {
	var left atomic.Int64
	var dead atomic.Pointer[clustertest.Node] // its disk stays as it was at the step, until the node is killed
	struck := make(chan *clustertest.Node, 1)
	c := clustertest.Start(t, clustertest.Options{
		Cluster: func(_ *clustertest.Node, o *cluster.Options) { o.Fail = func(error) {} }, // the dead disk may cause it
		Fault: func(node *clustertest.Node, op vfs.Op) error {
			if isStep(op) && left.Add(-1) == 0 {
				if fault != "transfer" {
					node.Isolate()
				}
				if fault != "transfer" && fault != "isolation" {
					dead.Store(node)
				}
				struck <- node
			}
			if isStep(op) && dead.Load() == node {
				return syscall.EIO
			}
			return nil
		}})
	cl := c.Client()
	prepare(t, cl, n, client.TopicSegmentBytes(1<<20))
	c.Settle()
	leaders := []struct {
		topic     string
		partition uint32
		node      int
	}{{"in", 0, 1}, {"a", 0, 2}, {"a", 1, 1}, {"b", 0, 0}}
	for _, l := range leaders {
		c.Transfer(l.topic, l.partition, c.Nodes[l.node])
	}
	c.Settle()

	var l ledger
	left.Store(step)
	stop := l.start(t, cl, n)
	defer stop()
	var victim *clustertest.Node
	select {
	case victim = <-struck:
	case <-time.After(5 * time.Second):
		if left.Swap(-1) <= 0 {
			victim = <-struck
		}
	}
	switch {
	case victim == nil: // this run had fewer steps
	case fault == "kill":
		victim.Kill()
	case fault == "power cut":
		victim.PowerCut(rng)
	case fault == "power cut of all":
		for _, node := range c.Nodes {
			node.PowerCut(rng)
		}
	case fault == "transfer":
		for _, l := range leaders {
			c.Transfer(l.topic, l.partition, c.Nodes[(l.node+1)%3])
		}
	}
	dead.Store(nil)
	testenv.Sleep(time.Duration(rng.IntN(5000)) * time.Millisecond)
	c.Heal()
	for _, node := range c.Nodes {
		if !node.Running() {
			node.Start()
		}
	}
	c.Settle()
	checker := c.Client()
	c.Await("all inputs to be settled", func() bool { return len(settled(t, checker, n)) == 2*n })
	stop()
	c.Await("all shares to arrive", func() bool {
		return !slices.ContainsFunc(c.Nodes, func(node *clustertest.Node) bool { return statOf(t, node.Broker, "transaction_pending_bytes") > 0 })
	})
	testenv.Sleep(2 * delay)
	verify(t, checker, n, l.copy())
}

func statOf(t *testing.T, b *broker.Broker, name string) uint64 {
	t.Helper()
	stats := b.Stats()
	i := slices.IndexFunc(stats, func(s protocol.Stat) bool { return s.Name == name })
	require.GreaterOrEqual(t, i, 0, name)
	return stats[i].Value
}
