package integration

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// faults breaks what clustertest cannot: single connections between nodes, and disks.
type faults struct {
	mu      sync.Mutex
	conns   []*peerConn
	blocked func(from *clustertest.Node, addr string) bool // such dials hang
	hung    *clustertest.Node                              // its flushes hang until over is closed
	full    *clustertest.Node
	over    chan struct{}
}

// peerConn is a connection that a node dialed. Once it is stalled it passes nothing.
type peerConn struct {
	net.Conn
	from            *clustertest.Node
	addr            string
	stream, stalled atomic.Bool
}

func (c *peerConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(`"purpose":"stream"`)) {
		c.stream.Store(true)
	}
	return muted{c.Conn, &c.stalled}.Write(b)
}

func (c *peerConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.stalled.Load() {
			return n, err
		}
	}
}

// startWithFaults is start for a cluster that the result can break.
func startWithFaults(t *testing.T) (*clustertest.Cluster, *faults) {
	f := &faults{over: make(chan struct{})}
	c := start(t, clustertest.Options{Fault: f.disk, Cluster: func(n *clustertest.Node, o *cluster.Options) {
		dial := o.Dial
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			f.mu.Lock()
			blocked := f.blocked != nil && f.blocked(n, addr)
			f.mu.Unlock()
			if blocked {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			nc, err := dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			f.mu.Lock()
			defer f.mu.Unlock()
			f.conns = append(f.conns, &peerConn{Conn: nc, from: n, addr: addr})
			return f.conns[len(f.conns)-1], nil
		}
	}})
	t.Cleanup(func() { close(f.over) })
	return c, f
}

func (f *faults) disk(n *clustertest.Node, op vfs.Op) error {
	f.mu.Lock()
	hung, full := f.hung == n, f.full == n
	f.mu.Unlock()
	switch {
	case hung && op.Kind == vfs.OpSync:
		<-f.over
	case full && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev || op.Kind == vfs.OpAllocate):
		return syscall.ENOSPC
	}
	return nil
}

func (f *faults) breakDisk(how **clustertest.Node, n *clustertest.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	*how = n
}

// stall stalls the existing connections that match.
func (f *faults) stall(match func(*peerConn) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		if match(c) {
			c.stalled.Store(true)
		}
	}
}

// block drops the packets of existing and future connections that match.
func (f *faults) block(match func(from *clustertest.Node, addr string) bool) {
	f.stall(func(c *peerConn) bool { return match(c.from, c.addr) })
	f.mu.Lock()
	defer f.mu.Unlock()
	f.blocked = match
}

// pauses records the longest pause of each activity.
type pauses struct {
	mu      sync.Mutex
	last    map[string]time.Time
	longest map[string]time.Duration
}

func (p *pauses) note(activity string, partition uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	name := fmt.Sprint(activity, "/", partition)
	if last, ok := p.last[name]; ok {
		p.longest[name] = max(p.longest[name], time.Since(last))
	}
	p.last[name] = time.Now()
}

// take returns the longest pauses since the previous call, including those that have not ended.
func (p *pauses) take() map[string]time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	longest := p.longest
	p.longest = map[string]time.Duration{}
	for name, last := range p.last {
		longest[name] = max(longest[name], time.Since(last))
	}
	return longest
}

// busy runs every kind of application, each with a client of its own, until the test ends.
func busy(t *testing.T, open func() *client.Client) *pauses {
	const interval = 100 * time.Millisecond
	p := &pauses{last: map[string]time.Time{}, longest: map[string]time.Duration{}}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer t.Cleanup(func() { cancel(); running.Wait() }) // before the clients are closed
	ended := func(who string, err error) bool {
		assert.True(t, err == nil || ctx.Err() != nil, "%s: %v", who, err)
		return err != nil
	}
	producer, err := open().NewProducer()
	require.NoError(t, err)
	for n := range uint32(partitions) {
		running.Go(func() {
			for i, tick := 0, time.Tick(interval); ; i++ {
				ack, err := producer.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte(strconv.Itoa(i))})
				if ended("producer", err) {
					return
				}
				assert.EqualValues(t, i, ack.Offset)
				p.note("producer", n)
				<-tick
			}
		})
	}
	reader, admin := open(), open()
	running.Go(func() {
		for r, err := range reader.Read(ctx, "t") {
			if ended("reader", err) {
				return
			}
			p.note("reader", r.Partition)
		}
	})
	running.Go(func() {
		for range time.Tick(interval) {
			if _, err := admin.Offsets(ctx, "t", protocol.End); ended("admin", err) {
				return
			}
			p.note("admin", 0)
		}
	})
	g, err := open().JoinGroup("g", []string{"t"})
	require.NoError(t, err)
	running.Go(func() {
		for batch, err := range g.Batches(ctx) {
			if ended("member", err) {
				return
			}
			for r := range batch.Records() {
				p.note("member", r.Partition)
			}
		}
	})
	q, err := open().Queue("t", "q")
	require.NoError(t, err)
	running.Go(func() {
		ended("worker", q.Work(ctx, 2, func(_ context.Context, d *client.Delivery) error {
			p.note("worker", d.Partition)
			return nil
		}))
	})
	testenv.Sleep(3 * time.Second)
	require.Len(t, p.take(), 4*partitions+1)
	return p
}

// opener returns a function that opens a client which tries one node first.
func opener(t *testing.T, c *clustertest.Cluster, first *clustertest.Node, options ...client.Option) func() *client.Client {
	addrs := first.Addr
	for _, n := range c.Others(first) {
		addrs += "," + n.Addr
	}
	return func() *client.Client {
		cl, err := client.Open(t.Context(), addrs, append([]client.Option{client.Dialer(c.Dial)}, options...)...)
		require.NoError(t, err)
		t.Cleanup(func() { _ = cl.Close() }) // messages may be in flight
		return cl
	}
}

func TestClientsLeaveANodeThatCannotServe(t *testing.T) {
	for i, fault := range []struct {
		name   string
		within time.Duration
		inject func(c *clustertest.Cluster, f *faults, n *clustertest.Node)
	}{
		{"cut off", 2500 * time.Millisecond, func(_ *clustertest.Cluster, _ *faults, n *clustertest.Node) { n.Isolate() }},
		{"sends nothing", 2500 * time.Millisecond, func(c *clustertest.Cluster, _ *faults, n *clustertest.Node) {
			for _, other := range c.Others(n) {
				c.Cut(n, other)
			}
		}},
		{"receives nothing", 2500 * time.Millisecond, func(c *clustertest.Cluster, _ *faults, n *clustertest.Node) {
			for _, other := range c.Others(n) {
				c.Cut(other, n)
			}
		}},
		{"forwarding stalled", 4 * time.Second, func(_ *clustertest.Cluster, f *faults, n *clustertest.Node) {
			f.stall(func(c *peerConn) bool { return c.from == n && c.stream.Load() })
		}},
		{"disk full", 2500 * time.Millisecond, func(_ *clustertest.Cluster, f *faults, n *clustertest.Node) { f.breakDisk(&f.full, n) }},
		{"disk hung", 5 * time.Second, func(_ *clustertest.Cluster, f *faults, n *clustertest.Node) { f.breakDisk(&f.hung, n) }},
		{"peer port blocked", 3 * time.Second, func(_ *clustertest.Cluster, f *faults, n *clustertest.Node) {
			f.block(func(_ *clustertest.Node, addr string) bool { return addr == n.Peer })
		}},
		{"dials blocked", 3 * time.Second, func(_ *clustertest.Cluster, f *faults, n *clustertest.Node) {
			f.block(func(from *clustertest.Node, _ string) bool { return from == n })
		}},
	} {
		for node, role := range []string{"follower", "leader"} {
			for j, routing := range []bool{false, true} {
				if (i+node+j)%soak.Size(2, 1) != 0 { // in make test, each fault meets each role and each setting once
					continue
				}
				t.Run(fmt.Sprintf("%s/%s/routing=%v", fault.name, role, routing), func(t *testing.T) {
					testenv.Run(t, func(t *testing.T) {
						c, f := startWithFaults(t)
						load := busy(t, opener(t, c, c.Nodes[node], client.Routing(routing)))
						fault.inject(c, f, c.Nodes[node])
						testenv.Sleep(12 * time.Second)
						for activity, pause := range load.take() {
							assert.LessOrEqual(t, pause, fault.within, activity)
						}
					})
				})
			}
		}
	}
}

// Each run of the command line is a new client.
func TestNewClientsPassOverANodeThatIsCutOff(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		c.Nodes[0].Isolate()
		testenv.Sleep(5 * time.Second)
		began := time.Now()
		_, err := opener(t, c, c.Nodes[0])().EnsureTopic(t.Context(), "new", client.TopicPartitions(1))
		require.NoError(t, err)
		require.Less(t, time.Since(began), time.Second)

		_, err = c.Nodes[0].Client().Broker(t.Context())
		require.NoError(t, err, "a client that has no other address is still served")
	})
}

// connections counts the connections that a client makes.
func connections() (*atomic.Int32, client.Option) {
	count := new(atomic.Int32)
	return count, client.WithHooks(client.Hooks{Connected: func(string) { count.Add(1) }})
}

func TestAnElectionDisconnectsNoClientOfAnotherNode(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		count, hooks := connections()
		cl := opener(t, c, c.Nodes[0], hooks)()
		c.Nodes[1].Isolate()
		for range 100 {
			_, err := cl.Offsets(t.Context(), "t", protocol.End)
			require.NoError(t, err)
			testenv.Sleep(100 * time.Millisecond)
		}
		require.EqualValues(t, 1, count.Load())
	})
}

func TestClientsAreSentAwayOnceWhenNoNodeHasAQuorum(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		count, hooks := connections()
		opener(t, c, c.Nodes[0], hooks)()
		for _, n := range c.Nodes {
			n.Isolate()
		}
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 2, count.Load())
	})
}

// Neither a leader with nothing to send nor a client that reads nothing makes a link look stalled.
func TestQuietLinksStay(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t)
		p, err := c.Nodes[1].Client().NewProducer()
		require.NoError(t, err)
		const messages = 40
		for range messages {
			_, err = p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(0), Value: make([]byte, 512<<10)})
			require.NoError(t, err)
		}
		count, hooks := connections()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		read := 0
		for _, err := range c.Nodes[0].Client(hooks).Read(ctx, "t", client.From(protocol.Start)) {
			if err != nil {
				require.ErrorIs(t, err, context.DeadlineExceeded)
				break
			}
			if read++; read == 1 {
				testenv.Sleep(8 * time.Second)
			}
		}
		require.Equal(t, messages, read)
		require.EqualValues(t, 2, count.Load(), "the shared connection and the reader's")
	})
}

// distant is a connection whose input arrives late.
type distant struct{ net.Conn }

func (d distant) Read(b []byte) (int, error) {
	n, err := d.Conn.Read(b)
	<-time.After(25 * time.Millisecond) // virtual time; only the test's own goroutine may call testenv.Sleep
	return n, err
}

// The connection is never idle, because the node still forwards the other partitions.
func TestBusyProducerLeavesANodeThatCannotReachOneLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t, clustertest.Options{NoTunnel: true})
		count, hooks := connections()
		p, err := opener(t, c, c.Nodes[0], hooks, client.Routing(false), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := c.Dial(ctx, network, addr)
			return distant{nc}, err
		}))().NewProducer(client.BatchBytes(1024))
		require.NoError(t, err)
		var acked [partitions]atomic.Int32
		publishFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); testenv.Sleep(10 * time.Millisecond) {
				for n := range uint32(partitions) {
					require.NoError(t, p.Async(client.Message{Topic: "t", Partition: client.Partition(n), Value: make([]byte, 1024)}, func(_ client.Ack, err error) {
						if err == nil {
							acked[n].Add(1)
						}
					}))
				}
			}
		}
		publishFor(time.Second)
		c.Cut(c.Nodes[0], c.Nodes[2])
		publishFor(time.Second)
		before := acked[2].Load()
		publishFor(4 * time.Second)
		require.Greater(t, acked[2].Load(), before)
		require.LessOrEqual(t, count.Load(), int32(3))
	})
}

// The node forwards messages, but cannot apply a change of the metadata.
func TestClientsLeaveAFollowerWhoseDiskHangs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c, f := startWithFaults(t)
		cl := opener(t, c, c.Nodes[0])()
		f.breakDisk(&f.hung, c.Nodes[0])
		began := time.Now()
		_, err := cl.AlterTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 4096}})
		require.NoError(t, err)
		require.LessOrEqual(t, time.Since(began), 5*time.Second)
	})
}

// Nodes 1 and 2 each lead a partition that the other cannot reach. Only node 0 knows all leaders.
func TestWorkerFindsTheNodeThatReachesEveryLeader(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := start(t, clustertest.Options{NoTunnel: true})
		cl, err := client.Open(t.Context(), c.Nodes[2].Addr+","+c.Nodes[1].Addr+","+c.Nodes[0].Addr, client.Dialer(c.Dial), client.Routing(true))
		require.NoError(t, err)
		defer cl.Close()
		_, err = c.Nodes[0].Client().CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q"}, true)
		require.NoError(t, err)
		c.Cut(c.Nodes[1], c.Nodes[2])
		testenv.Sleep(time.Second)
		p, err := c.Nodes[0].Client().NewProducer()
		require.NoError(t, err)
		for n := range uint32(partitions) {
			_, err := p.Send(t.Context(), client.Message{Topic: "t", Partition: client.Partition(n)})
			require.NoError(t, err)
		}
		q, err := cl.Queue("t", "q")
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var worked atomic.Int32
		_ = q.Work(ctx, 1, func(context.Context, *client.Delivery) error { worked.Add(1); return nil }) // it ends with the context
		require.EqualValues(t, partitions, worked.Load())
	})
}
