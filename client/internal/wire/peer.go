// Package wire manages the client's connections. A Call is a request and its response, a Source supplies runs of
// messages, and an Inbox receives the data of subscriptions. A Peer holds what all connections to one broker or
// cluster share.
//
//	Call, Source → Link → Conn ⇄ broker   shared, reconnects automatically
//	       Inbox ← Stream ← Conn ⇄ broker   one for each reader and consumer
//
// With routing, a Link and the ConnSet of a stream also have a Conn to each other node that leads one of their partitions.
//
// Checksums are computed on the goroutine that has time: the connection's or the application's. More goroutines would
// not help, because hashing is faster than the socket's copy.
package wire

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Config configures the connections of a Peer.
type Config struct {
	Name string // the program's name, for the broker's logs
	Credentials
	Dial           func(ctx context.Context, network, addr string) (net.Conn, error)
	DialTimeout    time.Duration // for one attempt, including HELLO and AUTH; it starts again after TLS
	RequestTimeout time.Duration // for one request, including retries
	SilenceTimeout time.Duration // without input on a connection; 0 = 2.5 ping intervals of the broker
	BackoffLow     time.Duration // the range of delays between attempts
	BackoffHigh    time.Duration
	Log            *slog.Logger
	Routing        bool // connect to the addresses that a cluster advertises

	// Hooks, called with no lock held; nil = none.
	Connected    func(addr string)
	Disconnected func(addr string, err error, retryIn time.Duration)
}

// Peer is the state that all connections to one broker or cluster share: its addresses, the configuration, and the set
// of streams. A stream is the connection of a reader or consumer.
//
// Ownership: safe for concurrent use.
type Peer struct {
	// immutable
	Config
	Addr   string          // one address, or a comma-separated list
	Life   context.Context // cancelled by Close
	Poison invariants.Poison
	end    context.CancelFunc
	start  time.Time

	connecting handshakeLimit
	load       clusterLoad

	nodes   nodes
	prober  prober
	took    atomic.Int64   // ns that the last handshake of Connect with a cluster took
	dialing sync.WaitGroup // the goroutines of dialNodeAsync

	logins scram.Cache

	// guarded by mu
	mu      sync.Mutex
	streams map[*Conn]struct{}
	closed  bool
}

// NewPeer returns a Peer for a broker or several nodes of a cluster. It does not connect. It keeps the values of ctx
// but ignores its cancellation.
func NewPeer(ctx context.Context, cfg Config, addrs ...string) *Peer {
	p := &Peer{Config: cfg, Addr: strings.Join(addrs, ","), nodes: nodes{given: addrs}, start: time.Now(), streams: make(map[*Conn]struct{})}
	p.Poison = invariants.PoisonFrom(ctx)
	p.connecting.running = make(chan struct{}, maxConnecting)
	p.load.answered = make(map[string]time.Time)
	p.load.pauses = Backoff{low: 2 * cfg.BackoffHigh, high: overloadBackoff * cfg.BackoffHigh}
	p.Life, p.end = context.WithCancel(context.WithoutCancel(ctx))
	return p
}

// Now returns the client's monotonic clock, in ns since NewPeer.
func (p *Peer) Now() int64 { return int64(time.Since(p.start)) }

// NewBackoff returns a Backoff with the configured range.
func (p *Peer) NewBackoff() Backoff { return Backoff{low: p.BackoffLow, high: p.BackoffHigh} }

// Close cancels Life, fails all streams with ErrClosed, and waits for their goroutines.
func (p *Peer) Close() {
	p.mu.Lock()
	p.closed = true
	streams := slices.Collect(maps.Keys(p.streams))
	p.end()
	p.mu.Unlock()
	for _, c := range streams {
		c.Fail(ErrClosed)
		c.wg.Wait()
	}
	p.dialing.Wait()
}

// Stream makes the connection of a reader or a consumer. EndStream ends it.
//
// Errors: those of Connect; ErrClosed.
func (p *Peer) Stream(ctx context.Context, in *Inbox) (*Conn, error) {
	c, err := p.connectWithinLimit(ctx, in)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	closed := p.closed
	if !closed {
		p.streams[c] = struct{}{}
	}
	p.mu.Unlock()
	if closed {
		c.Fail(ErrClosed)
		c.Join()
		return nil, ErrClosed
	}
	p.Greeted(c)
	return c, nil
}

// connectWithinLimit is Connect that waits while maxConnecting handshakes of other streams run.
func (p *Peer) connectWithinLimit(ctx context.Context, in *Inbox) (*Conn, error) {
	if err := p.connecting.await(ctx, p.Life); err != nil {
		return nil, err
	}
	defer p.connecting.release()
	return p.Connect(ctx, in)
}

// EndStream ends the connection of a stream, with the others of its ConnSet, and joins them.
func (p *Peer) EndStream(c *Conn) {
	c.Fail(ErrClosed)
	c.Join()
	if c.inbox != nil {
		for _, other := range c.inbox.allConns() {
			if other != c {
				other.Fail(ErrClosed)
				other.Join()
			}
		}
	}
	p.mu.Lock()
	delete(p.streams, c)
	p.mu.Unlock()
}

// Pause sleeps for d. It returns false if ctx ends or the peer is closed first.
func (p *Peer) Pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
	case <-p.Life.Done():
	}
	return false
}

// Report logs a lost connection or a failed attempt, and calls the Disconnected hook.
func (p *Peer) Report(err error, retryIn time.Duration) {
	p.Log.Warn("not connected", "addr", p.Addr, "err", err, "retry_in", retryIn)
	if p.Disconnected != nil {
		p.Disconnected(p.Addr, err, retryIn)
	}
}

// Greeted logs a new connection, and calls the Connected hook.
func (p *Peer) Greeted(c *Conn) {
	p.Log.Info("connected", "addr", c.addr, "server", c.Hello.Server, "version", c.Hello.ServerVersion)
	if p.Connected != nil {
		p.Connected(c.addr)
	}
}
