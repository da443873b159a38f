// Package clustertest runs a real cluster in virtual time, on in-memory disks and an in-memory network:
//
//	testenv.Run(t, func(t *testing.T) {
//		c := clustertest.Start(t)
//		cl := c.Client()             // knows every node; c.Nodes[i].Client() knows one
//		…
//		c.Leader("orders", 0).Kill() // or PowerCut, Stop, Isolate
//		…
//		c.Heal()
//		c.Settle()                   // every replica on a running node is in sync
//	})
//
// Raft's election timeouts are random, so a test must not depend on which node wins. Use Transfer to choose a leader.
package clustertest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/node/member"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// patience is the virtual time after which a wait fails the test.
const patience = time.Minute

// Options change what Start runs. The zero value is three nodes with all defaults.
type Options struct {
	Nodes    int
	Broker   func(*broker.Options)         // called each time a node starts
	Server   func(*server.Options)         // likewise; Guard is set already
	Cluster  func(*Node, *cluster.Options) // likewise
	Fault    func(*Node, vfs.Op) error     // fails or delays operations on a node's disk
	Prepare  func(vfs.FS)                  // fills the first node's disk before the cluster is founded, such as with users
	Log      io.Writer                     // nil = nowhere; t.Output() shows the nodes' logs
	NoTunnel bool                          // nodes do not tunnel around a Cut

	Handler func(*Node) slog.Handler // also gets the log of a node; called each time it starts

	Latency    func() time.Duration // of each write to a connection; nil = none
	Standalone bool                 // with New: a node is a standalone broker, and has no Member
}

// Cluster is a running cluster. Its methods are called from the test's goroutine.
type Cluster struct {
	Nodes []*Node

	t       *testing.T
	options Options
	fabric  memnet.Fabric
	skipped atomic.Int64 // ns; see Advance
}

// Node is one member. Process, Broker, Server and Member are nil while it is not running.
type Node struct {
	Process *node.Node // for api.Serve
	Broker  *broker.Broker
	Server  *server.Server
	Member  *cluster.Node

	Index int      // in Cluster.Nodes
	Disk  *vfs.Mem // may be replaced while the node is not running
	Addr  string   // for clients; the same after a restart
	Peer  string

	cluster   *Cluster
	listeners [2]net.Listener
	die       context.CancelFunc // from then on the node dials nothing
	removed   atomic.Bool
	skew      atomic.Int64 // of the wall clock, ns
	inMemory  inMemory
}

// Start founds a cluster and runs it until the test ends. It must be called inside testenv.Run, and returns once
// the cluster has settled.
func Start(t *testing.T, options ...Options) *Cluster {
	t.Helper()
	c := New(t, options...)
	var disks []vfs.FS
	for range c.options.Nodes {
		disks = append(disks, c.NewNode().Disk)
	}
	if c.options.Prepare != nil {
		c.options.Prepare(disks[0])
	}
	c.must("found the cluster", cluster.Found(disks...))
	for _, n := range c.Nodes {
		n.Start()
	}
	c.Settle()
	return c
}

// New returns a cluster without nodes, for tests that prepare the disks themselves.
func New(t *testing.T, options ...Options) *Cluster {
	synctest.Wait() // panics outside a bubble
	c := &Cluster{t: t}
	if len(options) > 0 {
		c.options = options[0]
	}
	c.fabric.Latency = c.options.Latency
	c.options.Nodes = cmp.Or(c.options.Nodes, 3)
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			if n.Running() {
				n.Kill()
			}
		}
	})
	return c
}

// NewNode adds a node with an empty disk. Starting it joins the cluster.
func (c *Cluster) NewNode() *Node {
	n := &Node{cluster: c, Index: len(c.Nodes), Disk: vfs.NewMem(), Addr: "127.0.0.1:0", Peer: "127.0.0.1:0"}
	c.Nodes = append(c.Nodes, n)
	return n
}

func (c *Cluster) must(what string, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("clustertest: %s: %v", what, err)
	}
}

// Running reports whether the node is started.
func (n *Node) Running() bool { return n.Broker != nil }

// Removed reports whether the node has learned that it was removed from the cluster. The test then stops it.
func (n *Node) Removed() bool { return n.removed.Load() }

// SkewClock sets the node's wall clock ahead of the test's by d, or behind it. The skew lasts over restarts.
func (n *Node) SkewClock(d time.Duration) { n.skew.Store(int64(d)) }

// Advance moves the clocks of all brokers forward by d at once, which is faster than letting hours pass. Timers and
// clients do not notice it.
func (c *Cluster) Advance(d time.Duration) { c.skipped.Add(int64(d)) }

// Start starts a node that is not running. It does not wait for a quorum.
func (n *Node) Start() {
	n.cluster.t.Helper()
	n.cluster.must(fmt.Sprint("start node ", n.Index), n.TryStart())
}

// TryStart is Start for a node that may refuse to start.
func (n *Node) TryStart() (err error) {
	c := n.cluster
	log := slog.New(slog.DiscardHandler)
	if c.options.Log != nil {
		log = slog.New(slog.NewTextHandler(c.options.Log, &slog.HandlerOptions{Level: slog.LevelDebug})).With("at", n.Index)
	}
	if c.options.Handler != nil {
		log = slog.New(slog.NewMultiHandler(log.Handler(), c.options.Handler(n)))
	}
	for i, addr := range []*string{&n.Addr, &n.Peer} {
		n.listeners[i], err = c.fabric.Listen(n.Index, *addr)
		c.must("listen", err)
		if name := n.listeners[i].Addr().String(); name != *addr {
			*addr = name
		}
	}
	life, die := context.WithCancel(context.Background())
	n.die = die
	defer func() {
		if err != nil {
			n.Kill()
		}
	}()
	var disk vfs.FS = n.Disk
	if c.options.Fault != nil {
		disk = vfs.Fault(disk, func(op vfs.Op) error { return c.options.Fault(n, op) })
	}
	disk = diskwatch.New(disk)
	co := cluster.Options{Disk: disk, Peer: n.Peer, NoTunnel: c.options.NoTunnel, Log: log, Fail: func(err error) { c.t.Errorf("node %d: %v", n.Index, err) },
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if life.Err() != nil {
				return nil, net.ErrClosed
			}
			return c.fabric.Dial(ctx, n.Index, addr)
		}}
	co.Removed = func(bool) { n.removed.Store(true) }
	for _, other := range c.Others(n) {
		co.Seeds = append(co.Seeds, other.Peer)
	}
	if c.options.Cluster != nil {
		c.options.Cluster(n, &co)
	}
	m := &member.Member{Options: co, Listener: n.listeners[1], Advertise: net.Addr.String}
	m.Listen = func(addr string) (net.Listener, error) { return c.fabric.Listen(n.Index, addr) }
	started, meters := time.Now(), metrics.NewMeters()
	skippedBefore := c.skipped.Load()
	o := node.Options{
		Dir: fmt.Sprint("of node ", n.Index),
		Broker: broker.Options{FS: disk, Log: log, Meters: meters,
			Now:     func() int64 { return time.Now().UnixNano() + n.skew.Load() + c.skipped.Load() },
			Elapsed: func() int64 { return int64(time.Since(started)) + c.skipped.Load() - skippedBefore }},
		Server: server.Options{Log: log, Meters: meters},
		Listen: func(*server.Options) (net.Listener, error) { return n.listeners[0], nil },
	}
	ctx, cancel := context.WithTimeout(life, patience)
	defer cancel()
	if c.options.Standalone {
		_ = n.listeners[1].Close() // it has no peers
		o.Server.Guard, err = guard.Open(disk, o.Broker.Now, log)
	} else {
		err = m.Join(ctx, &o)
	}
	if err != nil {
		return err
	}
	n.listeners[1] = m.Listener
	if c.options.Broker != nil {
		c.options.Broker(&o.Broker)
		o.Server.Meters = o.Broker.Meters
	}
	if c.options.Server != nil {
		c.options.Server(&o.Server)
	}
	if n.Process, err = node.Start(o); err == nil {
		n.Broker, n.Server, n.Member = n.Process.Broker, n.Process.Server, m.Node
		n.inMemory.open(n.Server)
	}
	return err
}

// Kill ends the node as kill -9 does: its connections close, and its disk keeps everything that was written.
func (n *Node) Kill() { n.crash((*vfs.Mem).CrashClean) }

// PowerCut is Kill, but what was not synced is lost or torn at random.
func (n *Node) PowerCut(rng *rand.Rand) {
	n.crash(func(m *vfs.Mem) *vfs.Mem { return m.Crash(rng) })
}

// crash silences the node before it takes the disk's image, so that nothing is acknowledged that the image lacks.
func (n *Node) crash(image func(*vfs.Mem) *vfs.Mem) {
	n.die()
	for _, l := range n.listeners {
		_ = l.Close() // the node may have closed it
	}
	n.cluster.fabric.Drop(n.Index)
	n.inMemory.close()
	left := image(n.Disk)
	if n.Running() {
		_ = n.close() // a killed process reports nothing
	}
	n.Disk = left
}

// Stop ends the node as SIGTERM does: it hands its leaderships over and lets its clients finish.
func (n *Node) Stop() {
	n.cluster.t.Helper()
	n.cluster.must("stop", n.TryStop())
}

// TryStop is Stop for a node whose disk may fail.
func (n *Node) TryStop() error {
	_ = n.Process.Drain(context.Background(), 0, 10*time.Second, nil) // late clients are disconnected, as with drain.timeout
	err := n.close()
	n.die()
	return err
}

func (n *Node) close() error {
	err := n.Process.Close()
	n.inMemory.close()
	n.Process, n.Broker, n.Server, n.Member = nil, nil, nil, nil
	return err
}

// Cut silently drops everything that one node sends to another, until Heal. Clients reach both. Within two seconds
// the two connect through a third node, unless Options.NoTunnel is set.
func (c *Cluster) Cut(from, to *Node) { c.fabric.Cut(from.Index, to.Index) }

// Isolate cuts the node off from all other nodes in both directions, until Heal. Clients still reach it.
func (n *Node) Isolate() {
	for _, other := range n.cluster.Nodes {
		n.cluster.Cut(n, other)
		n.cluster.Cut(other, n)
	}
}

// DropLargePackets stalls each connection between this node and another at its first large write, until Heal.
func (n *Node) DropLargePackets() {
	const mtu = 1400
	for _, other := range n.cluster.Nodes {
		n.cluster.fabric.DropLargePackets(n.Index, other.Index, mtu)
		n.cluster.fabric.DropLargePackets(other.Index, n.Index, mtu)
	}
}

// Reset is Isolate by a firewall that resets the other nodes' connections. They notice it at once, and can elect other
// leaders before this node notices their silence.
func (n *Node) Reset() {
	n.Isolate()
	for _, other := range n.cluster.Nodes {
		if other != n {
			n.cluster.fabric.DropFrom(n.Index, other.Index)
		}
	}
}

// Freeze is Isolate that also cuts the clients off. To all others the node hangs without closing its connections.
func (n *Node) Freeze() {
	n.Isolate()
	n.cluster.fabric.Cut(n.Index, clientHost)
	n.cluster.fabric.Cut(clientHost, n.Index)
}

// SetRoundTrip moves the node away from all other nodes and from the clients. 0 brings it back.
func (n *Node) SetRoundTrip(d time.Duration) { n.cluster.fabric.Delay(n.Index, d/2) }

// Disconnect closes all connections of the node, which keeps running.
func (n *Node) Disconnect() { n.cluster.fabric.Drop(n.Index) }

// Heal ends all cuts.
func (c *Cluster) Heal() { c.fabric.Heal() }

// Others returns the running nodes except n.
func (c *Cluster) Others(n *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(o *Node) bool { return o == n || !o.Running() })
}

// clientHost is the fabric's number for all clients.
const clientHost = -1

// Dial connects to a node's address as a client does.
func (c *Cluster) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	return c.fabric.Dial(ctx, clientHost, addr)
}

// Client returns a client with the addresses of all nodes. It is closed when the test ends.
func (c *Cluster) Client(options ...client.Option) *client.Client {
	c.t.Helper()
	var addrs []string
	for _, n := range c.Nodes {
		addrs = append(addrs, n.Addr)
	}
	return c.open(strings.Join(addrs, ","), options)
}

// Client returns a client with only this node's address. It is closed when the test ends.
func (n *Node) Client(options ...client.Option) *client.Client {
	n.cluster.t.Helper()
	return n.cluster.open(n.Addr, options)
}

func (c *Cluster) open(addr string, options []client.Option) *client.Client {
	c.t.Helper()
	cl, err := client.Open(c.t.Context(), addr, append([]client.Option{client.Dialer(c.Dial)}, options...)...)
	c.must("open a client", err)
	c.t.Cleanup(func() { _ = cl.Close() }) // the test may have closed it, or left it without a quorum
	return cl
}

// Await lets virtual time pass until done returns true, and fails the test after a minute.
func (c *Cluster) Await(what string, done func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		synctest.Wait()
		if done() {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("clustertest: still waiting for %s after %s", what, patience)
		}
	}
}

// Leader waits for a partition to have a leader that a majority of the running nodes know, and returns it. An empty
// topic means the metadata group.
func (c *Cluster) Leader(topic string, partition uint32) (leader *Node) {
	c.t.Helper()
	c.Await(fmt.Sprintf("a leader of %s/%d", topic, partition), func() bool {
		running, votes := c.Others(nil), map[meta.NodeID]int{}
		for _, n := range running {
			id := meta.Group
			if t := n.Member.Topic(topic); t != nil {
				id = meta.PartitionID{Topic: t.ID, Partition: partition}
			} else if topic != "" {
				continue
			}
			node, _ := n.Member.Leader(id)
			votes[node]++
		}
		i := slices.IndexFunc(running, func(n *Node) bool { return votes[n.Member.Self()] > len(running)/2 })
		if i >= 0 {
			leader = running[i]
		}
		return i >= 0
	})
	return leader
}

// Transfer makes a node the leader of a partition, or of the metadata group if topic is empty.
func (c *Cluster) Transfer(topic string, partition uint32, to *Node) {
	c.t.Helper()
	c.must("transfer", to.Member.Transfer(c.t.Context(), topic, &adminwire.Transfer{Partition: partition, To: to.Member.Self().String()}))
	synctest.Wait()
}

// Status returns what the node answers to CLUSTER_STATUS.
func (n *Node) Status(topic string) *adminwire.Status {
	n.cluster.t.Helper()
	s, err := n.Member.Status(n.cluster.t.Context(), topic, 0, func(string) bool { return true })
	n.cluster.must("status", err)
	return s
}

// Settle waits until the running nodes reach each other, every group has a leader, and every replica on a running
// node is in sync.
func (c *Cluster) Settle() {
	c.t.Helper()
	var last *adminwire.Status
	defer func() {
		if last != nil {
			c.t.Logf("clustertest: status: %+v", last)
		}
	}()
	c.Await("the cluster to settle", func() bool {
		running := c.Others(nil)
		isRunning := func(id string) bool {
			return slices.ContainsFunc(running, func(n *Node) bool { return n.Member.Self().String() == id })
		}
		for _, n := range running {
			last = n.Status("")
			up := slices.DeleteFunc(slices.Clone(last.Nodes), func(m adminwire.Node) bool { return !m.Up || m.Client == "" })
			if len(up) != len(running) || last.WithoutLeader > 0 || last.Metadata.Leader == "" {
				return false
			}
			for _, p := range append(last.Partitions, last.Metadata) {
				if slices.ContainsFunc(p.Replicas, func(r adminwire.Replica) bool { return isRunning(r.Node) && !r.State.Current() }) {
					return false
				}
			}
		}
		last = nil
		return true
	})
}
