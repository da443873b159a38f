// Package upstream connects the gateway to the broker, as the user for whom the gateway acts.
//
//	sessions := native.NewSessions[K](broker.SessionOptions())
//	s := sessions.Enter(key, func() native.Dial { return broker.Dial(upstream.AnyNode, credentials) })
//
// To forward SCRAM, call Connect, pass each message to Conn.Step, and give Conn.Once to the session.
package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// AnyNode asks for a connection to whichever node of Config.Addr answers. Every node forwards to the leaders.
const AnyNode = ""

const (
	defaultTimeout = 10 * time.Second
	refusalPause   = 100 * time.Millisecond

	// The broker's default limits per connection. HELLO does not report them.
	handles       = 10000
	subscriptions = 4096
)

// ErrUnreachable means that no node accepted a connection. Nothing was sent, so the client may try again.
var ErrUnreachable = errors.New("the broker is unreachable")

// Config says how to reach the broker.
type Config struct {
	Addr    string                      // HOST:PORT, or a comma-separated list of nodes
	TLS     func() (*tls.Config, error) // returns a new configuration for each connection; nil = no TLS
	Timeout time.Duration               // for a connection, and for each step of a login; 0 = 10 s
	Version string                      // of the gateway, for the broker's list of connections

	// NoRouting forbids connections to the addresses that nodes advertise. Every node is then AnyNode.
	NoRouting bool

	// RequireAuth refuses a broker without authentication, because other machines can reach the gateway.
	RequireAuth bool

	// Proxy starts each connection with a PROXY header that names the client of ForClient.
	Proxy bool

	// Local opens a connection to a node in this process, as inproc.Listener.Dial does. That node is then AnyNode instead
	// of those in Addr, and TLS and Proxy apply only to the other nodes.
	Local func(context.Context, *inproc.Origin) (net.Conn, error)

	// Clients counts what the gateway holds for its clients, including their connections to the broker; nil = no limit.
	Clients *clientmem.Budget

	// Dial opens a transport connection; nil = TCP. Tests use memnet.Dial or brokertest's Broker.Dial.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// Broker is a standalone broker or a cluster. It is safe for concurrent use, and holds no connection.
type Broker struct {
	config  Config
	addrs   []string
	first   atomic.Int32 // index of the address that answered last
	traffic []traffic    // by index of addrs
}

// New returns a Broker without connecting to it.
func New(c Config) *Broker {
	c.Timeout = cmp.Or(c.Timeout, defaultTimeout)
	c.Clients = cmp.Or(c.Clients, clientmem.Unlimited())
	if c.Dial == nil {
		c.Dial = netutil.Dialer{}.DialContext
	}
	if c.Local != nil {
		c.Addr = localAddr
	}
	addrs := netutil.SplitAddrs(c.Addr)
	return &Broker{config: c, addrs: addrs, traffic: make([]traffic, len(addrs))}
}

// Clients returns the budget that all listeners of the gateway share.
func (b *Broker) Clients() *clientmem.Budget { return b.config.Clients }

// Routing reports whether Connect dials the node that it is given.
func (b *Broker) Routing() bool { return !b.config.NoRouting }

// SessionOptions returns the options for native.NewSessions.
func (b *Broker) SessionOptions() native.Options {
	return native.Options{Client: clientName, Handles: handles, Subscriptions: subscriptions}
}

// Dial returns the function with which a native.Session opens its connections to a node.
func (b *Broker) Dial(node string, as Credentials) native.Dial {
	as.Keys = new(scram.Cache)
	return func(ctx context.Context) (net.Conn, error) {
		c, err := b.Open(ctx, node, as)
		if err != nil {
			return nil, err
		}
		return c, nil
	}
}

// Open is Connect followed by Conn.Login. A refusal is not remembered, because an administrator can make the credentials
// valid at any time. It takes refusalPause, so that a stale client does not reconnect in a tight loop.
func (b *Broker) Open(ctx context.Context, node string, as Credentials) (*Conn, error) {
	c, err := b.Connect(ctx, node)
	if err != nil {
		return nil, err
	}
	if err := c.Login(ctx, as); err != nil {
		c.Close()
		if errors.Is(err, protocol.Unauthenticated) {
			_ = concurrent.Sleep(ctx, refusalPause) // the refusal stands, however the pause ends
		}
		return nil, err
	}
	return c, nil
}

// Connect returns a connection that has exchanged HELLO and has not authenticated. node is an address from ROUTES, or
// AnyNode, which skips nodes that are down, silent or draining.
//
// Errors: ErrUnreachable, ErrNoAuth.
func (b *Broker) Connect(ctx context.Context, node string) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.Timeout)
	defer cancel()
	// This error comes from the configuration, so trying other nodes would not help.
	final := func(err error) bool { return errors.Is(err, ErrNoAuth) }
	race := netutil.Race[*Conn]{Addrs: []string{node}, Connect: b.connect, Discard: func(c *Conn) { c.Close() }, Final: final}
	anyNode := node == AnyNode || b.config.NoRouting
	if anyNode {
		race.Addrs, race.First = b.addrs, int(b.first.Load())
		b.awaitSlowNode(&race)
	}
	c, index, err := race.Run(ctx)
	switch {
	case final(err):
		return nil, err
	case err != nil:
		return nil, unreachable(err)
	// This node is unfit, but may have answered before a better one was tried. Start with the following node next time.
	case anyNode && c.unfit():
		b.first.Store(int32((index + 1) % len(b.addrs)))
	case anyNode:
		// Start with this node next time, and count its reads, which show that it is alive while new connections wait.
		b.first.Store(int32(index))
		c.reads = &b.traffic[index].reads
	}
	return c, nil
}

// unreachable wraps the cause as text, so that callers do not take a node's refusal for the answer to their request.
// The code is that of a node that stops, which every listener reports to its clients as retriable.
func unreachable(cause error) error {
	return unreachableError{&protocol.Error{Code: protocol.ShuttingDown, Detail: cause.Error()}, cause}
}

// unreachableError keeps the code out of its text, because the node may never have run.
type unreachableError struct {
	code  *protocol.Error
	cause error
}

func (e unreachableError) Error() string   { return ErrUnreachable.Error() + ": " + e.code.Detail }
func (e unreachableError) Unwrap() []error { return []error{ErrUnreachable, e.code} }

// connect connects to one node, and completes TLS and HELLO. It refuses a broker at which the gateway's clients would
// get rights without logging in (ErrNoAuth).
func (b *Broker) connect(ctx context.Context, addr string) (*Conn, error) {
	transport, err := b.dial(ctx, addr, clientOf(ctx))
	if err != nil {
		return nil, err
	}
	// Count the accepted connection, so that Check can tell a busy node from one that is down.
	if i := slices.Index(b.addrs, addr); i >= 0 {
		b.traffic[i].accepted.Add(1)
	}
	c := &Conn{Conn: transport, timeout: b.config.Timeout, clients: b.config.Clients}
	if b.config.TLS != nil && !b.isLocal(addr) {
		err = c.encrypt(ctx, b.config.TLS, addr)
	}
	if err == nil {
		err = c.greet(ctx, b.config.Version)
	}
	if err == nil && b.config.RequireAuth && !c.NeedsAuth() {
		err = ErrNoAuth
	}
	if err != nil {
		transport.Close()
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	return c, nil
}
