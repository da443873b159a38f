package replica

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// testCluster is nodes with their own goroutines, connected by package peer, in virtual time.
type testCluster struct {
	t      *testing.T
	fabric memnet.Fabric
	nodes  []*testNode // node i+1
	groups int
}

type testNode struct {
	*Node
	id    meta.NodeID
	mem   *vfs.Mem
	store *storage.Store
	net   *peer.Net
	sent  atomic.Int64
	stall atomic.Pointer[chan struct{}] // flushes wait until it is closed
	fail  atomic.Pointer[error]         // the flushes of partition 0 return it
	mute  atomic.Bool                   // drops frames, while heartbeats pass

	mu      sync.Mutex
	writers map[meta.PartitionID]clusterapi.Writer
	refuse  error // returned by Lead
	applied uint64
}

func (n *testNode) Lead(p meta.PartitionID, _ *storage.Log, w clusterapi.Writer) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.refuse == nil {
		n.writers[p] = w
	}
	return n.refuse
}

func (n *testNode) Resign(p meta.PartitionID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.writers, p)
}

func (n *testNode) Send(to meta.NodeID, lane peer.Lane, op peer.Op, m peer.Message) bool {
	n.sent.Add(1)
	if lane == peer.Data && n.mute.Load() {
		to = 0
	}
	return n.net.Send(to, lane, op, m)
}

func (n *testNode) Flush() { n.net.Flush() }

func (n *testNode) Call(ctx context.Context, to meta.NodeID, op peer.Op, request []byte) ([]byte, error) {
	return n.net.Call(ctx, to, op, request)
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func partition(i int) meta.PartitionID { return meta.PartitionID{Topic: 7, Partition: uint32(i)} }

var threeMembers = []meta.Replica{{ID: 11, Node: 1}, {ID: 12, Node: 2}, {ID: 13, Node: 3}}

// withCluster runs a test on three nodes that replicate some groups, all led by node 1.
func withCluster(t *testing.T, groups int, test func(t *testing.T, c *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{t: t, groups: groups, nodes: make([]*testNode, 3)}
		defer func() {
			c.fabric.Heal()
			for i := range c.nodes {
				c.stop(i + 1)
			}
		}()
		for i := range c.nodes {
			c.start(i+1, vfs.NewMem())
		}
		pass(2 * time.Second)
		c.requireLeader(1)
		test(t, c)
	})
}

func (c *testCluster) node(id int) *testNode { return c.nodes[id-1] }

func (n *testNode) config(i int) GroupConfig {
	return GroupConfig{ID: partition(i), Dir: fmt.Sprint("p", i), Self: 10 + uint64(n.id), Members: threeMembers, Host: n}
}

func (c *testCluster) start(id int, mem *vfs.Mem) *testNode {
	n := &testNode{id: meta.NodeID(id), mem: mem, writers: map[meta.PartitionID]clusterapi.Writer{}}
	var err error
	disk := vfs.Fault(mem, func(op vfs.Op) error {
		if stall := n.stall.Load(); stall != nil && op.Kind == vfs.OpSync {
			<-*stall
		}
		if err := n.fail.Load(); err != nil && op.Kind == vfs.OpSync && path.Dir(op.Name) == "p0" {
			return *err
		}
		return nil
	})
	n.store, err = storage.OpenStore(disk, storage.StoreOptions{Now: func() int64 { return time.Now().UnixNano() }, WriteBehindInterval: time.Second})
	require.NoError(c.t, err)
	addr := func(id int) string { return fmt.Sprintf("10.0.0.%d:7656", id) }
	n.net = peer.New(peer.Options{Cluster: 1, NoTunnel: true, Self: n.id, Addr: addr(id),
		Dial: func(ctx context.Context, addr string) (net.Conn, error) { return c.fabric.Dial(ctx, id, addr) }})
	n.Node, err = Open(Config{Store: n.store, Self: n.id, Transport: n, CopyRate: 1 << 20})
	require.NoError(c.t, err)
	n.net.Receive(nodeop.Raft, n.Receive)
	n.net.Handle(nodeop.Files, n.ServeFiles)
	n.net.Handle(nodeop.Reserve, n.ServeReserve)
	n.net.Watch(n.PeerChanged)
	n.net.SetMembers([]meta.Node{{ID: 1, Peer: addr(1)}, {ID: 2, Peer: addr(2)}, {ID: 3, Peer: addr(3)}})
	for i := range c.groups {
		cfg := n.config(i)
		if i == 0 {
			cfg.OnCommit = func(index uint64) { n.mu.Lock(); n.applied = index; n.mu.Unlock() }
		}
		_, err := n.Start(cfg)
		require.NoError(c.t, err)
	}
	l, err := c.fabric.Listen(id, addr(id))
	require.NoError(c.t, err)
	n.net.Start(l)
	c.nodes[id-1] = n
	return n
}

// stop closes a node's connections first, so that its peers see what they would after kill -9.
func (c *testCluster) stop(id int) *vfs.Mem {
	n := c.node(id)
	if n == nil {
		return nil
	}
	c.nodes[id-1] = nil
	n.net.Close()
	require.NoError(c.t, errors.Join(n.Close(), n.store.Close()))
	return n.mem
}

func (c *testCluster) isolate(id int) {
	for other := 1; other <= 3; other++ {
		if other != id {
			c.fabric.Cut(id, other)
			c.fabric.Cut(other, id)
		}
	}
}

func (n *testNode) writer(i int) clusterapi.Writer {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.writers[partition(i)]
}

func (n *testNode) group(i int) *Group { return n.Group(partition(i)) }

func (c *testCluster) requireLeader(id int) {
	c.t.Helper()
	for i := range c.groups {
		require.True(c.t, c.node(id).group(i).Status().Serving, "partition %d: %+v", i, c.node(id).group(i).Status())
	}
}

// leaderAmong returns the one of the nodes that serves a partition.
func (c *testCluster) leaderAmong(i int, ids ...int) *testNode {
	c.t.Helper()
	ids = slices.DeleteFunc(ids, func(id int) bool { return c.node(id).writer(i) == nil })
	require.Len(c.t, ids, 1, "leaders of partition %d", i)
	return c.node(ids[0])
}

func messageEntry(key string, value []byte) []storage.Entry {
	var b protocol.Batch
	if err := b.Add([]byte(key), value, nil); err != nil {
		panic(err)
	}
	return []storage.Entry{{Run: protocol.Run{Bytes: b.Seal(), Frames: 1, Records: 1}}}
}

// publish commits one message.
func publish(t *testing.T, w clusterapi.Writer, size int) storage.End {
	t.Helper()
	end, err := w.Append(messageEntry("k", make([]byte, size)), true)
	require.NoError(t, err)
	require.NoError(t, w.Barrier(context.Background()))
	return end
}

func (c *testCluster) requireOffset(i int, offset uint64) {
	c.t.Helper()
	for _, n := range c.nodes {
		require.Equal(c.t, offset, n.group(i).Log().Visible().Offset, "node %d", n.id)
	}
}

func TestReplicatesAndGoesQuiet(t *testing.T) {
	withCluster(t, 20, func(t *testing.T, c *testCluster) {
		w := c.node(1).writer(0)
		publish(t, w, 10)
		end := publish(t, w, 3*inlineBytes)
		pass(3 * time.Second)
		c.requireOffset(0, 2)
		require.Len(t, w.Holders(end.Index), 3)
		require.Equal(t, end.Index, w.Replicated())
		for _, n := range c.nodes {
			require.Equal(t, end.Index, n.applied)
			n.sent.Store(0)
		}
		pass(time.Minute)
		for _, n := range c.nodes {
			require.LessOrEqual(t, n.sent.Load(), int64(20*2*6), "one heartbeat per follower in ten seconds")
			require.True(t, n.group(7).Status().Quiet)
			require.EqualValues(t, 2, n.group(7).Status().Term)
		}
		publish(t, c.node(1).writer(7), 10)
	})
}

func TestFailsOverBeforeTheElectionTimeout(t *testing.T) {
	withCluster(t, 12, func(t *testing.T, c *testCluster) {
		publish(t, c.node(1).writer(0), 10)
		mem := c.stop(1)
		pass(250 * time.Millisecond)
		led := map[meta.NodeID]int{}
		for i := range c.groups {
			n := c.leaderAmong(i, 2, 3)
			led[n.id]++
			publish(t, n.writer(i), 10)
		}
		require.Len(t, led, 2, "both survivors take partitions")
		c.start(1, mem)
		pass(3 * time.Second)
		c.requireOffset(0, 2)
		require.Nil(t, c.node(1).writer(0), "a returning node causes no election")
	})
}

func TestAShortOutageCausesFewElectionsOfIdleGroups(t *testing.T) {
	withCluster(t, 3*idlePerTick, func(t *testing.T, c *testCluster) {
		pass(5 * time.Second)
		c.isolate(1)
		pass(600 * time.Millisecond)
		c.fabric.Heal()
		pass(time.Minute)
		elections := c.node(2).Stats().LeaderChanges + c.node(3).Stats().LeaderChanges
		require.NotZero(t, elections)
		require.LessOrEqual(t, elections, uint64(2*idlePerTick))
		c.stop(1)
		pass(time.Minute)
		for i := range c.groups {
			c.leaderAmong(i, 2, 3)
		}
	})
}

func TestIsolatedLeaderRefusesAndIsReplaced(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		w := c.node(1).writer(0)
		before := publish(t, w, 10)
		c.isolate(1)
		_, err := w.Append(messageEntry("lost", nil), true)
		require.NoError(t, err)
		barrier := make(chan error, 1)
		go func() { barrier <- w.Barrier(context.Background()) }()
		pass(900 * time.Millisecond)
		_, err = w.Append(messageEntry("refused", nil), true)
		require.ErrorIs(t, err, protocol.NoQuorum)
		next := c.leaderAmong(0, 2, 3).writer(0)
		publish(t, next, 10)
		publish(t, next, 10)
		require.ErrorIs(t, <-barrier, protocol.UnknownOutcome)

		c.fabric.Heal()
		pass(5 * time.Second)
		c.requireOffset(0, 3)
		committed, err := w.Committed()
		require.ErrorIs(t, err, protocol.UnknownOutcome)
		require.Equal(t, before.Index, committed)
		_, err = w.AppendMixed(control(protocol.ControlNoop, nil), true)
		require.ErrorIs(t, err, protocol.NotLeader)
	})
}

func TestOneBadLinkKeepsTheLeader(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		c.fabric.Cut(1, 3)
		for range 20 {
			publish(t, c.node(1).writer(0), 10) // partition 1 stays idle
			pass(time.Second)
		}
		c.fabric.Heal()
		pass(5 * time.Second)
		c.requireLeader(1)
		c.requireOffset(0, 20)
		require.EqualValues(t, 2, c.node(3).group(1).Status().Term)
	})
}

func TestTransferCommitsWhatWasAccepted(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		ctx, w := context.Background(), c.node(1).writer(0)
		require.ErrorIs(t, c.node(2).group(0).Transfer(ctx, 3), protocol.NotLeader)
		require.ErrorIs(t, c.node(1).group(0).Transfer(ctx, 9), protocol.BadRequest)
		end, err := w.Append(messageEntry("k", nil), true)
		require.NoError(t, err)
		require.NoError(t, c.node(1).group(0).Transfer(ctx, 3))
		synctest.Wait()
		c.requireLeader(3)
		committed, _ := w.Committed()
		require.Equal(t, end.Index, committed)

		c.isolate(2) // not noticed yet
		require.ErrorIs(t, c.node(3).group(0).Transfer(ctx, 2), protocol.NoQuorum)
		pass(time.Minute) // Raft's timeouts are random
		publish(t, c.leaderAmong(0, 1, 3).writer(0), 10)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestThrottlesBeyondTheUncommittedLimit(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		w := c.node(1).writer(0).(*writer)
		w.uncommitted.Add(maxUncommitted - 1000)
		c.node(1).mute.Store(true)
		_, err := w.Append(messageEntry("k", make([]byte, 1000)), true)
		require.NoError(t, err)
		pass(time.Second)
		_, err = w.Append(messageEntry("k", nil), true)
		require.ErrorIs(t, err, protocol.Throttled)
		_, err = w.AppendMixed(control(protocol.ControlNoop, nil), true)
		require.NoError(t, err)
		c.node(1).mute.Store(false)
		pass(time.Second)
		require.EqualValues(t, 2, publish(t, w, 10).Offset)
	})
}

func TestAFailedTakeoverPassesLeadershipOn(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		n := c.node(2)
		n.mu.Lock()
		n.refuse = errors.New("no memory")
		n.mu.Unlock()
		_ = c.node(1).group(0).Transfer(context.Background(), 2) // succeeds or not, by who is faster
		pass(time.Minute)                                        // Raft's timeouts are random
		publish(t, c.leaderAmong(0, 1, 3).writer(0), 10)
	})
}

func TestLeaderWithAStalledDiskGivesUp(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		stall := make(chan struct{})
		c.node(1).stall.Store(&stall)
		release := sync.OnceFunc(func() { close(stall) })
		defer release()
		publish(t, c.node(1).writer(1), 10) // the followers are a majority
		pass(6 * time.Second)
		publish(t, c.leaderAmong(1, 1, 2, 3).writer(1), 10)
		require.Nil(t, c.node(1).writer(1))
		release()
		pass(2 * time.Second)
		c.requireOffset(1, 2)
	})
}

func TestLeaderWithUnreadableFramesHandsOver(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		w, log := c.node(1).writer(0), c.node(1).group(0).Log()
		mem := c.stop(3)
		publish(t, w, 10)
		publish(t, w, 10)
		require.NoError(t, log.Sync(context.Background()))
		f, err := c.node(1).mem.OpenWrite("p0/00000000000000000000-0.wal")
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("damage"), protocol.MinFrame+protocol.HeaderSize+8) // inside the first message
		require.NoError(t, errors.Join(err, f.Close()))

		c.start(3, mem)
		pass(5 * time.Second)
		status := c.node(1).group(0).Status()
		require.ErrorIs(t, status.Err, ErrDamaged)
		require.False(t, status.Stopped)
		c.requireLeader(2)
		c.requireOffset(0, 2)
	})
}

// Appends to many partitions go through the journal and write buffers, which the simulator leaves out.
func TestCommittedFramesSurviveAPowerCutOfAllNodes(t *testing.T) {
	withCluster(t, 8, func(t *testing.T, c *testCluster) {
		var writers sync.WaitGroup
		for i := range c.groups {
			writers.Go(func() {
				for range 40 {
					publish(t, c.node(1).writer(i), 100)
				}
			})
		}
		writers.Wait()
		require.NotZero(t, c.node(2).store.Stats().JournalSyncs+c.node(3).store.Stats().JournalSyncs)
		var images []*vfs.Mem
		for _, n := range c.nodes {
			images = append(images, n.mem.Crash(rand.New(rand.NewPCG(1, uint64(n.id)))))
		}
		for i := range images {
			c.stop(i + 1)
		}
		for i, image := range images {
			c.start(i+1, image)
		}
		pass(5 * time.Second)
		for i := range c.groups {
			c.requireOffset(i, 40)
		}
	})
}

func TestRolledBackReplicaStopsAndIsReplaced(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		ctx, w, log := context.Background(), c.node(1).writer(0), c.node(1).group(0).Log()
		old := c.node(3).mem.CrashClean()
		end := publish(t, w, 10)
		require.NoError(t, log.Seal())
		require.NoError(t, w.Barrier(ctx))
		require.NoError(t, log.SaveChunkedCheckpoint(end.Index, []byte("state"), nil, checkpointfile.ChunkBytes))
		trimmed, err := log.Trim(end.Offset, end.Index+1, false)
		require.NoError(t, err)
		require.Equal(t, 1, trimmed.Segments)
		w.FilesChanged()
		pass(2 * time.Second)
		require.Equal(t, end.Offset, c.node(2).group(0).Log().Start())

		c.stop(3)
		n := c.start(3, old)
		pass(3 * time.Second)
		require.ErrorIs(t, n.group(0).Status().Err, ErrDamaged)
		n = c.start(3, c.stop(3))
		require.True(t, n.group(0).Status().Stopped, "also after a restart")

		require.NoError(t, n.group(0).Stop())
		cfg := n.config(0)
		cfg.Self, cfg.Members = 14, nil
		_, err = n.Start(cfg)
		require.NoError(t, err)
		require.NoError(t, c.node(1).group(0).Reconfigure(ctx, append(threeMembers[:2:2], meta.Replica{ID: 14, Node: 3}), nil))
		require.NoError(t, c.node(1).group(0).Transfer(ctx, 3))
		synctest.Wait()
		c.requireLeader(3)
		require.EqualValues(t, 1, n.Stats().Snapshots)
		_, body, err := n.group(0).Log().LoadCheckpoint()
		require.NoError(t, err)
		require.Equal(t, "state", string(body))
	})
}

func TestMissingLogIsDamageAndRemovalIsNot(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, c *testCluster) {
		require.NoError(t, c.node(3).Remove(partition(1), "p1"))
		require.NoError(t, c.node(3).Remove(partition(1), "p1"))
		mem := c.stop(3)
		require.NoError(t, mem.RemoveAll("p0"))
		c.groups = 1
		n := c.start(3, mem)
		require.ErrorIs(t, n.group(0).Status().Err, ErrDamaged)
		require.NotZero(t, n.StoredID(partition(0)))
		require.Zero(t, n.StoredID(partition(1)))
		_, err := mem.Stat("p1")
		require.Error(t, err)
	})
}

func TestMissingRaftStateIsDamage(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *testCluster) {
		mem := c.stop(3)
		require.NoError(t, mem.RemoveAll(stateDir))
		require.ErrorIs(t, c.start(3, mem).group(0).Status().Err, ErrDamaged)
	})
}

func TestStateLogStaysBoundedAndKeepsEveryGroup(t *testing.T) {
	open := func(mem *vfs.Mem) *stateLog {
		store, err := storage.OpenStore(mem, storage.StoreOptions{Now: func() int64 { return 1 }})
		require.NoError(t, err)
		s, err := openStateLog(store)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, errors.Join(s.close(), store.Close())) })
		return s
	}
	mem := vfs.NewMem()
	s := open(mem)
	_, err := s.save(savedState{Topic: 1, Self: 1, Term: 5, Vote: 2}, nil)
	require.NoError(t, err)
	for term := range uint32(minRewrite + 100) {
		_, err := s.save(savedState{Topic: 2, Self: 1, Term: term}, nil)
		require.NoError(t, err)
	}
	require.NoError(t, s.sync())
	again := open(mem.CrashClean())
	require.Equal(t, s.states, again.states)
	require.Less(t, again.records, 200)
}
