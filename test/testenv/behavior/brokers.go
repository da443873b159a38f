package behavior

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// brokers is a standalone broker or a cluster.
type brokers interface {
	// endpoint reaches the native protocol.
	endpoint() Endpoint
	// spread gives each node a share of the topic's partitions. The first node leads partition 0.
	spread(partitions int)
	// interrupt kills or stops the leader of partition 0, and returns when the partition is served again.
	interrupt(kill bool)
	// blackout kills every node, starts them after d, and returns when the topic is served again.
	blackout(d time.Duration)
}

// started is called each time that node i has started.
type started func(i int, n *node.Node)

// anyPort is the address of a listener that has not been opened yet.
const anyPort = "127.0.0.1:0"

// listen listens on *addr, and keeps the port for the next time.
func listen(addr *string) (net.Listener, error) {
	l, err := memnet.Listen(*addr)
	if err == nil && *addr == anyPort {
		*addr = l.Addr().String()
	}
	return l, err
}

type standalone struct {
	t       *testing.T
	started started
	disk    *vfs.Mem
	addr    string
	node    *node.Node
}

func startStandalone(t *testing.T, started started) *standalone {
	s := &standalone{t: t, started: started, disk: vfs.NewMem(), addr: anyPort}
	s.start()
	t.Cleanup(func() {
		if s.node != nil {
			require.NoError(t, s.node.Close())
		}
	})
	return s
}

func (s *standalone) start() {
	var err error
	s.node, err = node.Start(node.Options{
		Broker: broker.Options{FS: s.disk, Now: func() int64 { return time.Now().UnixNano() }},
		Listen: func(*server.Options) (net.Listener, error) { return listen(&s.addr) },
	})
	require.NoError(s.t, err)
	s.started(0, s.node)
}

func (s *standalone) endpoint() Endpoint { return Endpoint{Addrs: []string{s.addr}, Dial: memnet.Dial} }

func (s *standalone) spread(int) {}

func (s *standalone) interrupt(kill bool) { s.restart(kill, time.Second) }

func (s *standalone) blackout(d time.Duration) { s.restart(true, d) }

func (s *standalone) restart(kill bool, after time.Duration) {
	if kill {
		require.NoError(s.t, s.node.Server.Close())
		s.disk = s.disk.CrashClean()
	} else {
		_ = s.node.Drain(context.Background(), 0, time.Second, nil) // late clients are disconnected
	}
	require.NoError(s.t, s.node.Close())
	testenv.Sleep(after)
	s.start()
}

type cluster struct {
	*clustertest.Cluster
	started started
}

func startCluster(t *testing.T, started started) cluster {
	c := cluster{clustertest.Start(t), started}
	for i, n := range c.Nodes {
		started(i, n.Process)
	}
	return c
}

func (c cluster) endpoint() Endpoint {
	e := Endpoint{Dial: c.Dial}
	for _, n := range c.Nodes {
		e.Addrs = append(e.Addrs, n.Addr)
	}
	return e
}

func (c cluster) spread(partitions int) {
	c.Settle()
	for p := range partitions {
		if to := c.Nodes[p%len(c.Nodes)]; c.Leader(Topic, uint32(p)) != to {
			c.Transfer(Topic, uint32(p), to)
		}
	}
}

func (c cluster) blackout(d time.Duration) {
	for _, n := range c.Nodes {
		n.Kill()
	}
	testenv.Sleep(d)
	for i, n := range c.Nodes {
		n.Start()
		c.started(i, n.Process)
	}
	c.Settle()
}

// interrupt leaves the node down until the next call.
func (c cluster) interrupt(kill bool) {
	for i, n := range c.Nodes {
		if !n.Running() {
			n.Start()
			c.started(i, n.Process)
			c.Settle()
		}
	}
	leader := c.Leader(Topic, 0)
	if kill {
		leader.Kill()
	} else {
		leader.Stop()
	}
	c.Leader(Topic, 0)
	c.Settle()
}
