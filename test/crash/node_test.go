// Package crash tests the guarantees of queues against broker and consumer processes that exit at named crash
// points, are killed by signals, or are suspended. It also drains and restarts brokers under load.
//
// For a crash point, the broker is built with the tag faults, and MILLRACE_FAULT names it. It then exits with code 86; any
// other code fails the test, because the crash point was not reached. A crash is not a power cut: the kernel keeps
// what was written. The tests of storage and broker simulate power cuts.
package crash

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	faultExit = 86 // of a program that ended at the boundary it was told

	patience = system.Patience
	look     = system.Poll

	// slowest ends the doubling of a time that the machine did not keep to: from there on a test is judged as it went.
	slowest = 30 * time.Second

	topic = "jobs"
	group = "workers"
)

// launchBroker starts a broker that exits at the crash point, if there is one. Only that needs a second build.
func launchBroker(t testing.TB, fault string, args ...string) *system.Process {
	t.Helper()
	if fault == "" {
		return launch(t, nil, system.Binary(t), args...)
	}
	return launch(t, []string{"MILLRACE_FAULT=" + fault}, system.Binary(t, "faults"), args...)
}

func TestMain(m *testing.M) {
	if os.Getenv(workerVariable) != "" {
		os.Exit(workerMain())
	}
	os.Exit(m.Run())
}

// launch starts a program with additions to the environment. The caller kills it.
func launch(t testing.TB, env []string, name string, args ...string) *system.Process {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Env = env
	return system.Launch(t, cmd)
}

// node is a broker with its data directory and its address, over several lives.
type node struct {
	*system.Process
	t    testing.TB
	dir  string
	addr string
	args []string
}

// nodes counts those of this process.
var nodes atomic.Uint32

// ownHost is an address of the loopback that nobody else listens on, where the system has many: between two lives the
// port is free, and on 127.0.0.1 any test that runs beside this one may be given it.
func ownHost() string {
	if runtime.GOOS != "linux" {
		return "127.0.0.1"
	}
	return net.IPv4(127, byte(os.Getpid()>>8), byte(os.Getpid()), byte(2+nodes.Add(1)%250)).String()
}

// startNode starts a broker that ends at the boundary given; empty = none.
func startNode(t testing.TB, fault string, args ...string) *node {
	t.Helper()
	n := &node{t: t, dir: t.TempDir(), addr: ownHost() + ":0", args: args}
	n.live(fault)
	t.Cleanup(func() { n.Kill() }) // registered first: it outlives its clients
	return n
}

// live starts the next life.
func (n *node) live(fault string) {
	n.t.Helper()
	file := filepath.Join(n.t.TempDir(), "ports")
	args := append([]string{"server", "--data-dir", n.dir, "--listen", n.addr, "--port-file", file}, n.args...)
	n.Process = launchBroker(n.t, fault, args...)
	var ports struct{ Client string }
	n.ReadPorts(n.t, file, &ports)                    // the broker may reach its crash point before it is ready
	if ports.Client != "" && ports.Client != n.addr { // that of the first life stays, and clients may be dialling it
		n.addr = ports.Client
	}
}

// crashes waits until the broker ended at its boundary.
func (n *node) crashes() {
	n.t.Helper()
	require.Equal(n.t, faultExit, n.Wait(n.t), "the boundary was not reached: %s", n.Stderr.String())
}

// kill ends the broker as a power switch ends a process.
func (n *node) kill() {
	n.t.Helper()
	n.Signal(n.t, syscall.SIGKILL)
	n.Wait(n.t)
}

// open connects a client that comes back quickly.
func (n *node) open(o ...client.Option) *client.Client {
	n.t.Helper()
	c, err := client.Open(context.Background(), n.addr, append([]client.Option{client.Backoff(2*time.Millisecond, 50*time.Millisecond)}, o...)...)
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = c.Close() }) // a test may have closed it; what it could not send is known
	return c
}

// create makes a topic.
func (n *node) create(name string, settings ...protocol.Setting) {
	n.t.Helper()
	c := n.open()
	_, err := c.CreateTopic(context.Background(), name, settings, false)
	require.NoError(n.t, err)
	require.NoError(n.t, c.Close())
}

// publish sends n messages whose values are their numbers from first on.
func (n *node) publish(first, count int) {
	n.t.Helper()
	c := n.open()
	p, err := c.NewProducer()
	require.NoError(n.t, err)
	for i := range count {
		require.NoError(n.t, p.Async(client.Message{Topic: topic, Value: []byte(fmt.Sprint(first + i))}, func(_ client.Ack, err error) {
			if err != nil {
				n.t.Errorf("message %d: %v", first+i, err)
			}
		}))
	}
	require.NoError(n.t, p.Flush(context.Background()))
	require.NoError(n.t, c.Close())
}

// ask makes one request on a connection of its own and returns the payload of the answer.
func (n *node) ask(op protocol.Opcode, key string, args []byte) ([]byte, error) {
	nc, err := net.Dial("tcp", n.addr)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	if err := nc.SetDeadline(time.Now().Add(patience)); err != nil {
		return nil, err
	}
	r := protocol.NewReader(nc)
	call := func(op protocol.Opcode, key string, args []byte) ([]byte, error) {
		var h protocol.Header
		h.PutRequest(op, 0, 0, uint64(op), 0, len(key), len(args))
		if _, err := nc.Write(append(append(h[:], key...), args...)); err != nil {
			return nil, err
		}
		for {
			f, err := r.Next()
			if err != nil {
				return nil, err
			}
			h, payload := protocol.HeaderOf(f), f[protocol.HeaderSize:]
			if h.Magic() != protocol.MagicResponse {
				continue
			}
			if h.Status() != protocol.OK {
				e := &protocol.Error{}
				if err := e.Decode(h.Status(), payload); err != nil {
					return nil, err
				}
				return nil, e
			}
			return payload, nil
		}
	}
	hello := protocol.Hello{MinVersion: 1, MaxVersion: 1, Client: "crashtest", ClientVersion: "1"}
	if _, err := call(protocol.OpHello, "", hello.AppendTo(nil)); err != nil {
		return nil, err
	}
	return call(op, key, args)
}

// account is the account of a subscription, which is balanced whenever it is asked for.
func (n *node) account(topic, name string) protocol.QueueCounts {
	n.t.Helper()
	counts, err := n.tryAccount(topic, name)
	require.NoError(n.t, err)
	return counts
}

// tryAccount is account of what may not be there yet.
func (n *node) tryAccount(topic, name string) (counts protocol.QueueCounts, err error) {
	payload, err := n.ask(protocol.OpSubscriptionShow, topic, (&protocol.SubscriptionName{Name: name}).AppendTo(nil))
	if err != nil {
		return counts, err
	}
	var info protocol.SubscriptionInfo
	if err = info.Decode(payload); err == nil && (!info.Counts.Balanced() || info.Counts.Filtered() != 0) {
		n.t.Errorf("the account of %s is not balanced: %+v", name, info.Counts)
	}
	return info.Counts, err
}

// settles waits until the account of the group is what it must become.
func (n *node) settles(want protocol.QueueCounts) {
	n.t.Helper()
	var got protocol.QueueCounts
	var err error
	if !eventually(func() bool { got, err = n.tryAccount(topic, group); return got == want }) {
		require.Equal(n.t, want, got, "%v", err)
	}
}

// eventually looks until f is true or patience ends.
func eventually(f func() bool) bool {
	tick := time.NewTicker(look)
	defer tick.Stop()
	for end := time.Now().Add(patience); time.Now().Before(end); <-tick.C {
		if f() {
			return true
		}
	}
	return false
}

// stream reads the values of a topic from its start to its end.
func (n *node) stream(name string) (list []*client.Record) {
	n.t.Helper()
	c := n.open()
	for r, err := range c.Read(context.Background(), name, client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(n.t, err)
		list = append(list, r.Clone())
	}
	require.NoError(n.t, c.Close())
	return list
}
