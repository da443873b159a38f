// Package node starts and stops a broker and its server. The millrace command, the embedded broker and the test kits
// all use it, and supply the disk, the network, the clock and the logger.
//
//	start: member.Join, then Start (broker, replicas, listener, server, peers), then api.Serve
//	stop:  Drain (leaderships, HTTP API, clients), then Close (connections, replicas, broker)
//
// Packages member and api are separate so that an application that embeds a broker links neither Raft nor net/http.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/diskwatch"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Options describe a node.
type Options struct {
	Dir    string         // names the data directory in errors
	Broker broker.Options // the caller closes its FS after Close
	Server server.Options
	Member Member // set by member.Join; nil = standalone

	// Listen opens the listener for clients, once the data directory is locked and recovered. It may complete the
	// server's options.
	Listen func(*server.Options) (net.Listener, error)

	// Closing, if set, is called before each step of a stop that can hang on the disk.
	Closing func()
}

// Member is the part of a node that replicates. Its methods are called in this order.
type Member interface {
	Open() error
	Serve(s *server.Server, clients net.Addr)
	BeginDrain()
	Handover(context.Context)
	Close() error

	// These may be called at any time after Open.
	clusterapi.Logins
}

// Node is a running broker. One goroutine at a time may stop it.
type Node struct {
	Options Options
	Broker  *broker.Broker
	Server  *server.Server
	Addr    string          // for clients
	Serving context.Context // ends, with the cause, when the server stops accepting clients

	StopAPI  func(context.Context) error // set by api.Serve
	LimitAPI func(server.Limits)         // set by api.Serve
}

// SetLimits changes the limits of the node's TCP and HTTP clients. None may be 0.
func (n *Node) SetLimits(l server.Limits) {
	n.Server.Reconfigure(l)
	if n.LimitAPI != nil {
		n.LimitAPI(l)
	}
}

// OpenDisk opens the data directory dir, or a file system in memory if inMemory, its size in bytes, is not 0. It
// refuses a directory in which a restore from a backup has not finished, since its data is incomplete. A real disk is
// wrapped by package diskwatch, which notices calls that fail or hang.
func OpenDisk(dir string, inMemory int64) (vfs.FS, error) {
	if inMemory != 0 {
		return vfs.Volatile(inMemory)
	}
	disk, err := vfs.OS(dir)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := backupfile.RefuseUnfinishedRestore(disk); err != nil {
		return nil, errors.Join(fmt.Errorf("data directory %s: %w", dir, err), disk.Close())
	}
	return diskwatch.New(disk), nil // here, so that it also sees the files of users and of the cluster
}

// Start recovers the data directory and serves clients. After an error, everything is closed, including o.Member.
func Start(o Options) (*Node, error) {
	if o.Closing == nil {
		o.Closing = func() {}
	}
	n := &Node{Options: o, StopAPI: noAPI}
	var err error
	if n.Broker, err = broker.Open(o.Broker); err == nil && o.Member != nil {
		err = o.Member.Open()
	}
	if errors.Is(err, vfs.ErrLocked) {
		err = fmt.Errorf("another broker is using it: %w", err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("data directory %s: %w", o.Dir, err), n.closeStorage())
	}
	n.logHold()
	listener, err := o.Listen(&n.Options.Server)
	if err != nil {
		return nil, errors.Join(err, n.closeStorage())
	}
	n.Server, n.Addr = server.New(n.Broker, n.Options.Server), listener.Addr().String()
	if o.Member != nil {
		o.Member.Serve(n.Server, listener.Addr())
	}
	serving, end := context.WithCancelCause(context.Background())
	n.Serving = serving
	go func() { end(n.Server.Serve(listener)) }()
	return n, nil
}

// logHold logs whether upgrade.hold is in effect. It warns if the data has already been upgraded beyond that release.
func (n *Node) logHold() {
	o := &n.Options.Broker
	switch {
	case o.UpgradeHold == "" || o.Log == nil:
	case n.Broker.UpgradeState() == adminwire.UpgradeComplete:
		o.Log.Warn("upgrade.hold has no effect: the upgrade was already complete, and the data cannot return", "release", o.UpgradeHold)
	default:
		o.Log.Info("the upgrade is held: newer features are refused", "release", o.UpgradeHold)
	}
}

func noAPI(context.Context) error { return nil }

// Drain keeps serving for the grace period, hands this node's leaderships over, and gives clients until the timeout to
// finish. A signal or the end of ctx shortens the waits. Close must follow.
//
// Errors: clients had to be disconnected. That is also logged.
func (n *Node) Drain(ctx context.Context, grace, timeout time.Duration, signals <-chan os.Signal) (err error) {
	member, log := n.Options.Member, cmp.Or(n.Options.Server.Log, slog.New(slog.DiscardHandler))
	if member != nil {
		member.BeginDrain()
	}
	if grace > 0 {
		select {
		case <-time.After(grace):
		case <-signals:
			log.Info("second signal: ending the grace period")
			timeout = 0 // skips the handover, and the wait for clients
		case <-ctx.Done():
		}
	}
	if member != nil && timeout > 0 {
		member.Handover(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = errors.Join(n.StopAPI(ctx), n.Server.Shutdown(ctx)) // HTTP requests need the server
	}()
	select {
	case <-done:
	case <-ctx.Done():
	case <-signals:
		log.Info("second signal: disconnecting clients")
		cancel()
	}
	n.Options.Closing()
	<-done
	n.StopAPI = noAPI // it is stopped, so Close must not stop it again
	if err != nil {
		log.Warn("clients did not disconnect in time", "error", err)
	}
	return err
}

// Close disconnects the remaining clients, flushes what was accepted and unlocks the data directory.
func (n *Node) Close() error {
	n.Options.Closing()
	expired, cancel := context.WithCancel(context.Background())
	cancel()
	err := n.Server.Close()
	if apiErr := n.StopAPI(expired); !errors.Is(apiErr, context.Canceled) {
		err = errors.Join(err, apiErr)
	}
	<-n.Serving.Done()
	if cause := context.Cause(n.Serving); !errors.Is(cause, net.ErrClosed) {
		err = errors.Join(err, cause)
	}
	return errors.Join(err, n.closeStorage())
}

// closeStorage closes the replicas and then the broker, as far as a start has opened them.
func (n *Node) closeStorage() (err error) {
	if n.Options.Member != nil {
		err = n.Options.Member.Close()
	}
	if n.Broker != nil {
		err = errors.Join(err, n.Broker.Close())
	}
	return err
}
