// Package brokertest runs a real broker inside a test, on a temporary directory or an in-memory disk, and on a
// loopback port or pipes. The broker is closed when the test ends, and leaked goroutines fail the test.
//
//	b := brokertest.Start(t)
//	c := b.Client()
//	…                                            // the code under test
//	b.Advance(30 * time.Minute)                  // delays, leases, retries, retention
//	b.Fail("TOPIC_CREATE", 2, protocol.Denied)   // the next two are refused
//	b.DropConnections()                          // like a network failure
//	b.Restart(false)                             // kill and restart
//
// Each method has taken effect when it returns, so tests need not sleep.
package brokertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// patience is how long things that must happen may take on a busy machine.
const patience = 30 * time.Second

// Options change what Start runs. The zero value is a broker with all defaults.
type Options struct {
	Broker func(*broker.Options) // changes the broker's options, each time one is opened
	Server func(*server.Options) // changes the server's options
	Log    io.Writer             // receives the broker's log; nil = discard
	Dir    string                // data directory, which must exist; empty = a new one
	Memory bool                  // keep the files in memory; Dir is not used

	// Drain is how long Stop and Restart(true) wait for clients to finish their work before disconnecting them, like
	// drain.timeout. 0 = wait 30 s, and fail the test if a client is still connected then.
	Drain time.Duration

	// Pipe connects clients with net.Pipe instead of TCP. Together with Memory, it lets a test run in a testing/synctest
	// bubble. Only Client and Dial can reach the broker.
	Pipe bool

	// Network replaces TCP with another transport, such as a simulated network. Pipe takes precedence.
	Network Network
}

// Network is a transport between a broker and its clients. Addresses have the form host:port.
type Network interface {
	// Listen listens on addr, or on an unused port if the port of addr is 0.
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// Broker is a running broker.
type Broker struct {
	t       testing.TB
	options Options
	dir     string
	addr    string

	// Broker and Server are the running instances. Restart replaces them.
	Broker *broker.Broker
	Server *server.Server

	clock    clock
	leasing  *leasing
	refusals refusals
	wire     wire
	disk     disk
	memory   *vfs.Mem // nil = the disk is a directory
	node     *node.Node
}

// running counts the brokers of this process: goroutines are looked for when the last one ended.
var running atomic.Int32

// Start runs a broker until the test ends. It takes at most one Options. The broker then stops as on SIGTERM, and
// the test fails if that does not succeed or leaks goroutines.
func Start(t testing.TB, o ...Options) *Broker {
	t.Helper()
	b := &Broker{t: t, addr: "127.0.0.1:0", leasing: newLeasing()}
	if len(o) > 0 {
		b.options = o[0]
	}
	if b.options.Network == nil && !b.options.Pipe {
		b.options.Network = tcp{}
		b.addr = freeport.Reserve(t)
	}
	b.dir = b.options.Dir
	switch {
	case b.options.Memory:
		b.memory = vfs.NewMem()
	case b.dir == "":
		b.dir = t.TempDir()
	}
	b.wire.conns = make(map[net.Conn]struct{})
	running.Add(1)
	t.Cleanup(func() {
		b.Stop()
		if running.Add(-1) == 0 {
			checkGoroutines(t)
		}
	})
	b.open()
	return b
}

// Addr is the address for clients. It stays the same across Restart.
func (b *Broker) Addr() string { return b.addr }

// Dir is the data directory, or empty with Options.Memory. Restart(false) changes it.
func (b *Broker) Dir() string { return b.dir }

func (b *Broker) open() {
	b.t.Helper()
	b.must("open the directory", b.openDisk())
	writer := b.options.Log
	if writer == nil {
		writer = io.Discard
	}
	log := slog.New(slog.NewTextHandler(writer, &slog.HandlerOptions{Level: slog.LevelDebug}))
	bo := broker.Options{FS: vfs.Fault(&b.disk, b.disk.decide), Now: b.clock.now, Log: log, Holder: fmt.Sprintf("pid %d", os.Getpid()),
		Meters: metrics.NewMeters()}
	bo.JournalBytes = -1 // DiskFull and FailSync act on the next append, which a journal would take without the disk
	if b.options.Broker != nil {
		b.options.Broker(&bo)
	}
	so := server.Options{Log: log, Meters: bo.Meters, Refuse: b.refusals.refuse, Leasing: b.leasing}
	if b.options.Server != nil {
		b.options.Server(&so)
	}
	n, err := node.Start(node.Options{Dir: cmp.Or(b.dir, "in memory"), Broker: bo, Server: so, Listen: b.listen})
	b.must("open the broker", err)
	b.node, b.Broker, b.Server = n, n.Broker, n.Server
}

func (b *Broker) listen(*server.Options) (net.Listener, error) {
	if b.options.Pipe {
		p := newPipes()
		b.wire.mu.Lock()
		b.wire.pipes = p
		b.wire.mu.Unlock()
		b.named(p.Addr())
		return &tracked{p, &b.wire}, nil
	}
	l, err := b.options.Network.Listen(b.addr)
	if err != nil {
		return nil, err
	}
	b.named(l.Addr())
	return &tracked{l, &b.wire}, nil
}

// named keeps the address of the first listener; those of a Restart have the same, and clients may be dialling it.
func (b *Broker) named(a net.Addr) {
	if name := a.String(); name != b.addr {
		b.addr = name
	}
}

// Stop stops the broker as SIGTERM does. A second Stop does nothing.
func (b *Broker) Stop() {
	b.t.Helper()
	if b.Broker == nil {
		return
	}
	err := b.node.Drain(context.Background(), 0, cmp.Or(b.options.Drain, patience), nil)
	if b.options.Drain > 0 && errors.Is(err, context.DeadlineExceeded) {
		err = nil
	}
	if err != nil {
		err = fmt.Errorf("%w; set Options.Drain to stop a broker while a delivery or batch is unfinished", err)
	}
	b.must("shut the server down", err)
	b.close()
}

// Resume starts a broker that was stopped, on the same port.
func (b *Broker) Resume() {
	b.t.Helper()
	if b.Broker == nil {
		b.open()
	}
}

func (b *Broker) close() {
	b.t.Helper()
	b.must("close the broker", b.node.Close())
	b.must("close the directory", b.disk.Close())
	b.node, b.Broker, b.Server = nil, nil, nil
}

// Restart stops the broker and starts it again on the same port. If clean is false, the new broker gets the files as
// a killed process would have left them, without the markers of a clean shutdown.
func (b *Broker) Restart(clean bool) {
	b.t.Helper()
	if clean {
		b.Stop()
		b.open()
		return
	}
	b.must("cut the connections", b.Server.Close())
	if b.memory != nil {
		left := b.memory.CrashClean()
		b.close()
		b.memory = left
		b.open()
		return
	}
	left := filepath.Join(b.t.TempDir(), "killed")
	b.must("copy the directory", copyTree(left, b.dir))
	b.close()
	b.dir = left
	b.open()
}

func (b *Broker) must(what string, err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatalf("brokertest: %s: %v", what, err)
	}
}

// copyTree copies regular files and directories. A file that goes away meanwhile is left out.
func copyTree(to, from string) error {
	return filepath.WalkDir(from, func(name string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) && name != from {
			return nil
		}
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, name)
		if err != nil {
			return err
		}
		if e.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o700)
		}
		if err := copyFile(filepath.Join(to, rel), name); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return errors.Join(err, in.Close())
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close(), in.Close())
}
