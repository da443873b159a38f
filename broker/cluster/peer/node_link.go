package peer

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// nodeLink keeps this node connected to one other member, and decides whether that member is up. It outlives the
// sessions that it dials, and also tracks the connections that the member dials to this node.
type nodeLink struct {
	net     *Net
	node    meta.NodeID
	life    context.Context
	remove  context.CancelFunc
	retry   chan struct{}           // capacity 1: dial now
	session atomic.Pointer[session] // nil while the node is down
	build   atomic.Pointer[Build]   // nil until the first handshake

	// probeDue asks for a large ping, because the session may carry only small packets while others are lost. It is set
	// when a stream opens, which may replace a stalled one, when the node's own session fails, and by probeSessions.
	probeDue atomic.Bool

	patience patience
	answers  answers

	mu sync.Mutex
	// The addresses that are tried in turn: from the node's last handshake, from a seed, and from the metadata.
	announced, probed, recorded string
	abort                       context.CancelFunc // ends the current attempt to connect
	occupant                    occupant
	failure                     error                // why the node is down
	refusal                     string               // the text of failure, if that is a refusal which needs no further log line
	inbound                     map[purpose]*inbound // the node's connections to this one
}

func newLink(n *Net, node meta.NodeID) *nodeLink {
	k := &nodeLink{net: n, node: node, abort: func() {}, retry: make(chan struct{}, 1), failure: errors.New("not connected yet"), inbound: map[purpose]*inbound{}}
	k.life, k.remove = context.WithCancel(n.life)
	return k
}

// setAddr sets one of the link's three addresses, to which field points. A changed address makes the link dial at once.
// An address that the link did not know at all also aborts the attempt in progress.
func (k *nodeLink) setAddr(field *string, addr string) {
	k.mu.Lock()
	changed := *field != addr
	if addr != "" && !slices.Contains([]string{k.announced, k.probed, k.recorded}, addr) {
		k.abort() // the attempt may be waiting for an address that is gone
	}
	*field = addr
	k.mu.Unlock()
	if changed {
		k.dialNow()
	}
}

// abortAttempt ends the attempt to connect that is in progress, which may be waiting for an address that is gone.
func (k *nodeLink) abortAttempt() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.abort()
}

// dialNow ends the pause before the next attempt to connect to the node. It does not block.
func (k *nodeLink) dialNow() {
	concurrent.Wake(k.retry)
}

// addrs returns the node's known addresses without duplicates, the most recent source first. The IP address
// from which it has recently connected follows its names.
func (k *nodeLink) addrs() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	recent := k.net.options.Recent.addr(cmp.Or(k.announced, k.recorded))
	var list []string
	for _, addr := range []string{k.announced, k.probed, k.recorded, recent} {
		if addr != "" && !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return list
}

// keepDirect dials the node, and dials it again whenever it goes down.
func (k *nodeLink) keepDirect(ctx context.Context) {
	for ctx.Err() == nil {
		if s := k.attempt(ctx); s != nil {
			k.serve(ctx, s)
		}
		select {
		case <-k.retry:
		case <-time.After(k.net.options.Timeout / pingsPerTimeout):
		case <-ctx.Done():
		}
	}
}

// attempt tries once to open a direct session. If that fails, it records why and returns nil. If the node refuses this
// process as a copy of a running member, attempt has that claim checked.
func (k *nodeLink) attempt(ctx context.Context) *session {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k.mu.Lock()
	k.abort = cancel // setAddr ends the attempt when it learns of a new address
	k.mu.Unlock()
	addr := k.locate(ctx, k.addrs())
	if addr == "" {
		return nil
	}
	s, err := k.open(ctx, route{addr: addr})
	if err != nil && ctx.Err() == nil {
		k.fail(addr, err)
	}
	if refusal, ok := err.(*protocol.Error); ok && refusal.Code == protocol.Exists && refusal.Setting != "" {
		k.net.yieldTo(refusal.Setting)
	}
	return s
}

// locate returns the address to dial, or "". Several are probed side by side until the node answers at one or ctx ends,
// so that a silent address does not hold up the others.
func (k *nodeLink) locate(ctx context.Context, addrs []string) string {
	if len(addrs) < 2 {
		return cmp.Or(addrs...)
	}
	ctx, cancel := context.WithTimeout(ctx, RecentLife) // the next attempt leaves out an address that has expired
	defer cancel()
	var mu sync.Mutex
	// reported is the address whose failure is shown. A refusal replaces it, since that says more than a failure to
	// connect.
	var reported string
	found, _, _ := netutil.Race[string]{Addrs: addrs, Discard: func(string) {}, Connect: func(ctx context.Context, addr string) (string, error) {
		for {
			nc, _, err := k.connect(ctx, route{addr: addr}, forProbe)
			if err == nil {
				hangUp(nc)
				return addr, nil
			}
			_, refused := err.(*protocol.Error)
			mu.Lock()
			if ctx.Err() == nil && (refused || reported == "" || reported == addr) {
				reported = addr
				k.fail(addr, err)
			}
			mu.Unlock()
			if concurrent.Sleep(ctx, k.net.options.Timeout/pingsPerTimeout) != nil {
				return "", ctx.Err()
			}
		}
	}}.Run(ctx) // it fails only when ctx ends
	return found
}

// connect opens one authenticated connection to the link's node over a route, with this node's own options.
func (k *nodeLink) connect(ctx context.Context, r route, p purpose) (net.Conn, hello, error) {
	return k.connectAs(ctx, k.net.options, r, p)
}

// connectAs opens one authenticated connection to the link's node, using the options o, and through the route's tunnel
// if it has one. It closes the connection again unless the process that answered is accepted as the node, since it
// could be a copy.
func (k *nodeLink) connectAs(ctx context.Context, o Options, r route, p purpose) (net.Conn, hello, error) {
	if r.via != 0 {
		o.Dial = func(ctx context.Context, _ string) (net.Conn, error) { return k.net.dialThrough(ctx, r, k.node) }
	}
	nc, remote, err := o.connect(ctx, r.addr, p, k.node)
	if err != nil {
		return nil, hello{}, err
	}
	if err := k.admit(ctx, remote, nil); err != nil {
		hangUp(nc)
		return nil, hello{}, err
	}
	return nc, remote, nil
}

// fail records why the node is down, for Net.Why. If the node refused this one, that is also logged, unless the
// previous attempt failed in the same way.
func (k *nodeLink) fail(addr string, err error) {
	k.mu.Lock()
	repeated := k.refusal == err.Error()
	k.failure, k.refusal = err, ""
	_, refused := err.(*protocol.Error)
	if refused && !k.net.mayPass(err) {
		k.refusal = err.Error()
	}
	k.mu.Unlock()
	if refused && !repeated {
		k.net.logRefusal("a member refuses this node", addr, err)
	}
}

// open dials the three connections of a session over a route. It closes them all if one fails.
func (k *nodeLink) open(ctx context.Context, r route) (*session, error) {
	n, addr := k.net, r.addr
	var senders []*sender
	for _, p := range []purpose{forControl, forData, forCalls} {
		nc, remote, err := k.connect(ctx, r, p)
		if err != nil {
			for _, s := range senders {
				hangUp(s.nc)
			}
			return nil, err
		}
		if IsName(r.addr) && r.via == 0 { // the session and its streams then need no further lookup
			r.addr = nc.RemoteAddr().String()
		}
		k.build.Store(&remote.Build)
		senders = append(senders, newSender(nc, &n.counts, n.options.Log))
	}
	// The first session starts this process's tenure, by which an original is told from a copy.
	n.admitted.CompareAndSwap(nil, new(time.Now()))
	s := &session{addr: addr, route: r, lanes: [2]*sender{senders[Control], senders[Data]}}
	s.calls.out = senders[2]
	return s, nil
}
