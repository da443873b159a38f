package millrace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
)

// Options configure an embedded broker. Topics get the same defaults as with `millrace server`.
type Options struct {
	// DataDir is the data directory. It is created if it does not exist.
	// `millrace server` can open the same directory after Close.
	DataDir string

	// InMemory, in place of DataDir, keeps all data in this many bytes of memory, at least 4 MiB. The
	// broker writes no file, and nothing survives Close. At this size it behaves as on a full disk.
	InMemory int64

	// Listen is the address for clients. The default is a free port on 127.0.0.1. It must be a
	// loopback address, because an embedded broker does not authenticate clients.
	Listen string

	// Log receives the log of the broker and its client. The default discards it.
	Log *slog.Logger

	// UpgradeHold, if it is a release such as "0.10.0", keeps DataDir readable by that release and refuses newer features.
	// It has no effect once this release has opened the directory without it.
	UpgradeHold string
}

// Broker is a standalone broker that runs in this process. It is safe for concurrent use.
type Broker struct {
	addr   string
	client *client.Client
	close  func() error
}

// Start opens the data directory, recovers it, starts serving and connects a client. The context
// limits connecting only; the broker runs until Close.
func Start(ctx context.Context, o Options) (*Broker, error) {
	listen := cmp.Or(o.Listen, "127.0.0.1:0")
	log := cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	switch {
	case o.InMemory == 0 && o.DataDir == "":
		return nil, errors.New("millrace: Options.DataDir is required, unless Options.InMemory is set")
	case o.InMemory == 0:
	case o.DataDir != "":
		return nil, errors.New("millrace: set Options.DataDir or Options.InMemory, not both")
	case o.InMemory < config.MinInMemory:
		return nil, fmt.Errorf("millrace: Options.InMemory is %d bytes, but must be at least %d", o.InMemory, config.MinInMemory)
	}
	if !config.Loopback(listen) {
		return nil, fmt.Errorf("millrace: Options.Listen is %q, but must be a loopback address with a port: an embedded broker does not authenticate clients", listen)
	}

	n, stop, err := node.EmbedOn(o.DataDir, o.InMemory, listen, o.UpgradeHold, server.Options{Log: log})
	if err != nil {
		return nil, fmt.Errorf("millrace: %w", err)
	}
	c, err := client.Open(ctx, n.Addr, client.Logger(log))
	if err != nil {
		return nil, errors.Join(err, stop())
	}
	return &Broker{addr: n.Addr, client: c, close: sync.OnceValue(func() error { return errors.Join(c.Close(), stop()) })}, nil
}

// Addr returns the host and port that the broker listens on.
func (b *Broker) Addr() string { return b.addr }

// Client returns a client that is connected to the broker. Close closes it.
func (b *Broker) Client() *client.Client { return b.client }

// Close closes the client, gives other clients 10 seconds to disconnect, flushes everything that was
// accepted and releases the data directory. Close producers first: messages that they still hold are
// reported as a *client.UndeliveredError. Later calls return the same result.
func (b *Broker) Close() error { return b.close() }
