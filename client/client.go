package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// Client is a connection to a broker or cluster. Producers and requests share one network connection,
// which is re-established in the background. Each running consumer has its own. In a cluster, Routing
// adds connections to the leaders of the partitions in use.
//
// A Client is safe for concurrent use.
type Client struct {
	// immutable
	handle
	peer      *wire.Peer
	link      *wire.Link // shared by producers and requests
	producers *producer.Set
	intercept interceptors
	jobs      *jobtrack.Tracker

	flows struct { // see flowProducer
		once     sync.Once
		producer *Producer
		err      error
	}

	closing sync.Once

	// guarded by mu
	mu      sync.Mutex
	members map[*group.Member]*Group // those that are running; nil until the first
}

// handle names the embedded field, so that it is unexported.
type handle = wire.Handle

// Open connects to the broker at addr, which is host:port. An empty addr means DefaultAddr, or the address
// of FromEnvironment. After Open succeeds, the client reconnects automatically.
//
// addr may list nodes of one cluster, separated by commas. The client uses the first that answers, and moves to another
// when that one fails.
//
// Errors: all invalid options, joined; ErrAddr for a malformed address; the reason why no connection was
// made within ctx and DialTimeout (with WaitForBroker, that of the last attempt).
func Open(ctx context.Context, addr string, opts ...Option) (*Client, error) {
	cfg, err := newConfig(opts)
	if err != nil {
		return nil, err
	}
	addr = cmp.Or(addr, cfg.defaultAddr, DefaultAddr)
	if strings.Contains(addr, "@") && !cfg.anyAddr { // it is not quoted, because it may contain a password
		return nil, fmt.Errorf("%w: an address has no user or password; write host:port, as in %s", ErrAddr, DefaultAddr)
	}
	addrs := netutil.SplitAddrs(addr)
	for _, a := range addrs {
		if err := checkAddr(a); err != nil && !cfg.anyAddr {
			return nil, err
		} else if err != nil { // only the program's dialer knows this form, which may contain commas
			addrs = []string{addr}
			break
		}
	}
	c := &Client{peer: wire.NewPeer(ctx, cfg.Config, addrs...), intercept: cfg.intercept}
	c.intercept.setAddr(addrs[0])
	c.jobs = jobtrack.New(jobBroker{c}, c.peer.RequestTimeout, time.Now)
	if c.link, err = connect(ctx, c.peer, cfg.wait); err != nil {
		c.peer.Close()
		return nil, err
	}
	c.handle = wire.NewHandle(c.link)
	c.producers = &producer.Set{Peer: c.peer, Link: c.link, Now: cfg.now, Refused: cfg.refused, Errors: producerErrors{}}
	return c, nil
}

// connect makes the client's shared connection. It retries for up to wait, which WaitForBroker sets, or until ctx ends.
func connect(ctx context.Context, peer *wire.Peer, wait time.Duration) (*wire.Link, error) {
	l, err := peer.Link(ctx)
	if errors.Is(err, protocol.ShuttingDown) { // the broker accepted the connection while stopping; its replacement may be up
		l, err = peer.Link(ctx)
	}
	if err == nil || wait == 0 {
		return l, err
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	pause := peer.NewBackoff()
	for err != nil && !wire.IsPermanent(err) {
		d := pause.Next()
		peer.Report(err, d)
		if !peer.Pause(ctx, d) {
			break
		}
		var again error
		if l, again = peer.Link(ctx); again == nil || ctx.Err() == nil {
			err = again // an attempt that the deadline cut short has no useful error
		}
	}
	return l, err
}

// checkAddr accepts host:port with a numeric port.
func checkAddr(addr string) error {
	if strings.Contains(addr, "://") {
		return fmt.Errorf("%w: %q: an address has no scheme; write host:port, as in %s", ErrAddr, addr, DefaultAddr)
	}
	if _, err := strconv.ParseUint(addr, 10, 16); err == nil {
		return fmt.Errorf("%w: %q: missing host; write host:port, as in 127.0.0.1:%s", ErrAddr, addr, addr)
	}
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		if form, ok := errors.AsType[*net.AddrError](err); ok {
			return fmt.Errorf("%w: %q: %s; write host:port, as in %s", ErrAddr, addr, form.Err, DefaultAddr)
		}
		return fmt.Errorf("%w: %w", ErrAddr, err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("%w: %q: port %q is not a number from 1 to 65535", ErrAddr, addr, port)
	}
	return nil
}

// Close sends the messages that the client's producers have accepted, and then stops the client. Iterators yield
// ErrClosed and requests fail.
//
// During an outage it waits for the producers' DeliveryTimeout, 30 s by default. It waits at most twice as long if the
// link is slow, or the program publishes meanwhile. To wait less, first call Producer.Close with a context. Messages that
// were not stored are counted in an *UndeliveredError, which Close returns and also logs, because a deferred call drops
// it. Later calls wait for the first, and return nil.
func (c *Client) Close() (err error) {
	c.closing.Do(func() {
		if err = c.producers.Close(); err != nil {
			queue.VisibleLog(c.peer).Error("millrace: the client was closed, and not all of its messages were stored", "err", err)
		}
		c.peer.Close()
		c.link.Close()
	})
	return err
}

// request is wire.Link.Request without flags.
func (c *Client) request(ctx context.Context, op protocol.Opcode, topic string, payload []byte) ([]byte, error) {
	return c.link.Request(ctx, op, 0, topic, payload)
}
