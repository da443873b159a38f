package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// failoverBound is the virtual time in which a leader that cannot commit is replaced and its clients go on.
const failoverBound = 5 * time.Second

// write is what a node sends on a connection that it dialed.
type write struct {
	from    int
	to      string // peer address
	purpose string // from the handshake
	serial  int64  // of the connection
	data    []byte
}

// firewall breaks the connections between nodes that a rule selects. They stay silent from then on, as after lost packets.
type firewall struct {
	rule   atomic.Pointer[func(write) bool]
	serial atomic.Int64
}

func (f *firewall) set(rule func(write) bool) { f.rule.Store(&rule) }

func (f *firewall) install(n *clustertest.Node, o *cluster.Options) {
	dial := o.Dial
	o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		nc, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return &filteredConn{Conn: nc, firewall: f, write: write{from: n.Index, to: addr, serial: f.serial.Add(1)}}, nil
	}
}

type filteredConn struct {
	net.Conn
	firewall *firewall
	write    write
	greeted  sync.Once
	broken   atomic.Bool
}

func (c *filteredConn) Write(b []byte) (int, error) {
	c.greeted.Do(func() {
		_, rest, _ := strings.Cut(string(b), `"purpose":"`)
		c.write.purpose, _, _ = strings.Cut(rest, `"`)
	})
	w := c.write
	w.data = b
	if rule := c.firewall.rule.Load(); c.broken.Load() || rule != nil && (*rule)(w) {
		c.broken.Store(true)
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// Close sends nothing on a broken connection. The cluster closes the other end when the test is over.
func (c *filteredConn) Close() error {
	if c.broken.Load() {
		return c.Conn.SetDeadline(time.Now())
	}
	return c.Conn.Close()
}

// createLedBy creates topic t with three partitions. The node leads them and the metadata.
func createLedBy(t *testing.T, c *clustertest.Cluster, leader *clustertest.Node) {
	t.Helper()
	create(t, leader.Client(), "t", 3)
	c.Settle()
	for p := range uint32(3) {
		c.Transfer("t", p, leader)
	}
	c.Transfer("", 0, leader)
	c.Settle()
}

// sendToAll requires that every partition of topic t acknowledges a message within failoverBound.
func sendToAll(t *testing.T, p *client.Producer) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), failoverBound)
	defer cancel()
	var errs [3]error
	var sending sync.WaitGroup
	for i := range errs {
		sending.Go(func() {
			_, errs[i] = p.Send(ctx, client.Message{Topic: "t", Partition: client.Partition(uint32(i)), Value: bytes.Repeat([]byte("x"), 2000)})
		})
	}
	sending.Wait()
	require.NoError(t, errors.Join(errs[:]...))
}

func problemsOf(nodes ...*clustertest.Node) (all string) {
	for _, n := range nodes {
		all += strings.Join(n.Member.Problems(), "\n") + "\n"
	}
	return all
}

func TestLeaderWithABadNetworkGivesWay(t *testing.T) {
	for name, test := range map[string]struct {
		breaks func(w write, leader *clustertest.Node, opened int64) bool
		cause  string // empty if replacing the connections ends the fault
	}{
		"it cannot dial":             {func(w write, l *clustertest.Node, _ int64) bool { return w.from == l.Index }, "has no working connection to this node"},
		"its port is blocked":        {func(w write, l *clustertest.Node, _ int64) bool { return w.to == l.Peer }, "has no working connection to this node"},
		"its large packets are lost": {func(w write, l *clustertest.Node, _ int64) bool { return w.from == l.Index && len(w.data) > 1500 }, "check the node's disk, and the MTU"},
		"its data connections stall": {breaks: func(w write, l *clustertest.Node, opened int64) bool {
			return w.from == l.Index && w.purpose == "data" && w.serial <= opened
		}},
		"requests to it stall": {breaks: func(w write, l *clustertest.Node, opened int64) bool {
			return w.to == l.Peer && w.purpose == "calls" && w.serial <= opened
		}},
	} {
		for state, pause := range map[string]time.Duration{"busy": 0, "idle": 4 * time.Second} {
			t.Run(name+", "+state, func(t *testing.T) {
				var network firewall
				run(t, func(t *testing.T, c *clustertest.Cluster) {
					leader := c.Nodes[0]
					createLedBy(t, c, leader)
					p := producerOf(t, c.Client())
					sendToAll(t, p)
					testenv.Sleep(pause)
					opened := network.serial.Load()
					network.set(func(w write) bool { return test.breaks(w, leader, opened) })
					began := time.Now()
					sendToAll(t, p)
					testenv.Sleep(time.Until(began.Add(failoverBound)))
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					require.NoError(t, c.Nodes[1].Member.Sync(ctx), "the metadata has a leader that answers")
					require.Contains(t, problemsOf(c.Nodes...), test.cause)
					if test.cause == "" {
						require.Empty(t, strings.TrimSpace(problemsOf(c.Nodes...)))
					}
					network.rule.Store(nil)
					c.Settle()
					require.Len(t, read(t, c.Client(), "t"), 6)
				}, clustertest.Options{Cluster: network.install})
			})
		}
	}
}

// The leader's appends vanish while every connection answers pings, so no detector of causes applies.
func TestLeaderThatCommitsNothingGivesWay(t *testing.T) {
	var lossy atomic.Bool
	install := func(n *clustertest.Node, o *cluster.Options) {
		dial := o.Dial
		if n.Index == 0 {
			o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				nc, err := dial(ctx, addr)
				return appendDropper{nc, &lossy}, err
			}
		}
	}
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		createLedBy(t, c, c.Nodes[0])
		p := producerOf(t, c.Client())
		lossy.Store(true)
		sendToAll(t, p)
		require.Contains(t, problemsOf(c.Nodes[0]), "followers were connected but acknowledged nothing")
		require.Len(t, read(t, c.Client(), "t"), 3)
	}, clustertest.Options{Cluster: install})
}

// appendDropper gives the Raft messages that carry frames an opcode that no node serves.
type appendDropper struct {
	net.Conn
	on *atomic.Bool
}

func (c appendDropper) Write(b []byte) (int, error) {
	b = bytes.Clone(b)
	for rest := b; c.on.Load() && len(rest) >= protocol.HeaderSize; {
		h := protocol.HeaderOf(rest)
		if h.Magic() == protocol.MagicPeer && h.Opcode() == nodeop.Raft && h.FrameSize() > 120 {
			rest[1] = 0xFF
		}
		rest = rest[min(h.FrameSize(), uint64(len(rest))):]
	}
	return c.Conn.Write(b)
}

// fillDisk leaves a node less free space than its reserve, and returns the function that frees it.
func fillDisk(nodes ...*clustertest.Node) (free func()) {
	set := func(bytes uint64) {
		for _, n := range nodes {
			n.Disk.SetSpace(bytes, 1<<40)
		}
		testenv.Sleep(time.Second)
	}
	set(1 << 20)
	return func() { set(1 << 39) }
}

func TestLeaderWithABadDiskGivesWay(t *testing.T) {
	for _, cause := range []string{"disk full", "disk stalled", "disk writes fail"} {
		t.Run(cause, func(t *testing.T) {
			disks := syncStalls()
			var failing atomic.Bool
			fault := func(n *clustertest.Node, op vfs.Op) error {
				if n.Index == 0 && failing.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpWritev) {
					return syscall.EDQUOT
				}
				return disks.fault(n, op)
			}
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				bad := c.Nodes[0]
				createLedBy(t, c, bad)
				create(t, bad.Client(), "idle", 6)
				c.Settle()
				p := producerOf(t, c.Client())
				began, heal := time.Now(), func() { // a log whose write failed needs a restart
					failing.Store(false)
					bad.Kill()
					bad.Start()
				}
				switch cause {
				case "disk full":
					heal = fillDisk(bad)
				case "disk stalled":
					heal = disks.begin(t, bad)
				default:
					failing.Store(true)
				}
				sendToAll(t, p)
				testenv.Sleep(time.Until(began.Add(failoverBound)))
				status := c.Nodes[1].Status("")
				require.Zero(t, status.WithoutLeader)
				require.NotEqual(t, bad.Addr, status.Metadata.Leader)
				for _, n := range status.Nodes {
					if n.Client == bad.Addr {
						require.Equal(t, cause, n.Unfit)
						require.Zero(t, n.Leaders, "idle partitions move too")
					}
				}
				require.EqualValues(t, 1, counterOf("cluster_unfit_to_lead", c.Nodes...))
				require.EqualValues(t, status.UnderReplicated, counterOf("cluster_partitions_under_replicated", c.Nodes...))
				err := c.Nodes[1].Member.Transfer(t.Context(), "t", &adminwire.Transfer{To: bad.Addr})
				require.ErrorContains(t, err, "cannot lead: "+cause)
				if cause == "disk stalled" {
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					require.ErrorContains(t, bad.Member.Synced(ctx), "disk is stalled")
					require.ErrorContains(t, bad.Member.Restartable(ctx), "has not applied the latest changes")
					require.NoError(t, ctx.Err(), "a probe ends by itself")
				}

				heal()
				c.Await("the node to be fit", func() bool { return counterOf("cluster_unfit_to_lead", bad) == 0 })
				c.Settle()
				c.Transfer("t", 0, bad)
				sendToAll(t, p)
				require.Len(t, read(t, c.Client(), "t"), 6)
			}, clustertest.Options{Fault: fault})
		})
	}
}

func TestFullNodeGetsNoReplicaThatAnotherCanTake(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		full, cl := c.Nodes[0], c.Client()
		fillDisk(full)
		create(t, cl, "t", 8)
		c.Settle()
		for _, p := range full.Status("t").Partitions {
			for _, r := range p.Replicas {
				require.NotEqual(t, full.Addr, r.Client)
			}
		}
		_, err := full.Member.Change(t.Context(), "t", &adminwire.Change{Action: adminwire.Move, Node: c.Nodes[1].Addr, To: full.Addr})
		require.ErrorContains(t, err, "has a full disk")
		_, err = full.Member.Change(t.Context(), "", &adminwire.Change{Action: adminwire.Remove, Node: c.Nodes[1].Addr})
		require.ErrorContains(t, err, "which has a full disk")

		create(t, cl, "everywhere", 4, setting(protocol.SettingReplicas, 4))
		c.Settle()
		for _, p := range full.Status("everywhere").Partitions {
			require.Len(t, p.Replicas, 4, "a partition does not get fewer copies than it asks for")
			require.NotEqual(t, full.Addr, p.Leader)
		}
	}, clustertest.Options{Nodes: 4})
}

func TestMessagesAreRefusedAtOnceWhileAMajorityIsFull(t *testing.T) {
	for _, count := range []int{2, 3} {
		run(t, func(t *testing.T, c *clustertest.Cluster) {
			createLedBy(t, c, c.Nodes[0])
			p := producerOf(t, c.Client())
			sendToAll(t, p)
			free := fillDisk(c.Nodes[:count]...)
			ctx, cancel := context.WithTimeout(t.Context(), failoverBound)
			defer cancel()
			_, err := producerOf(t, c.Client()).Send(ctx, client.Message{Topic: "t", Value: []byte("refused")})
			require.ErrorIs(t, err, protocol.NoSpace)
			if count == 2 {
				require.Contains(t, problemsOf(c.Nodes[2]), "3 partitions that this node leads refuse messages")
			}
			require.Len(t, read(t, c.Client(), "t"), 3)
			free()
			sendToAll(t, p)
		})
	}
}
