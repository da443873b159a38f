// Package memnet is a TCP network in memory. A goroutine that waits on it counts as durably blocked,
// so clients and servers that use it can run in a testing/synctest bubble.
//
// There is one network per process, and every listener gets its own port, so tests can run in parallel.
package memnet

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"
)

// backlog is how many connections wait for Accept before Dial is refused.
const backlog = 4096

// firstPort is the first port that is handed out. Tests may listen on lower ports by number.
const firstPort = 10000

var network = struct {
	sync.Mutex
	listeners              map[netip.AddrPort]*Listener
	serverPort, clientPort uint16
}{listeners: make(map[netip.AddrPort]*Listener)}

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// nextPort advances a port counter. The caller holds the network's lock.
func nextPort(counter *uint16) uint16 {
	*counter = max(*counter+1, firstPort)
	return *counter
}

// Listener accepts the connections that Dial makes to its address.
type Listener struct {
	addr    netip.AddrPort
	pending chan *Conn
	closed  chan struct{}
}

// Listen listens on an IP address and port. Port 0 picks an unused port.
func Listen(addr string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	network.Lock()
	defer network.Unlock()
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), nextPort(&network.serverPort))
	}
	if network.listeners[at] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: net.TCPAddrFromAddrPort(at), Err: syscall.EADDRINUSE}
	}
	l := &Listener{addr: at, pending: make(chan *Conn, backlog), closed: make(chan struct{})}
	network.listeners[at] = l
	return l, nil
}

// Dial connects from the loopback address, or fails with ECONNREFUSED. It has the signature of
// net.Dialer.DialContext, and the connection is a *Conn.
func Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	return DialFrom(ctx, loopback, addr)
}

// DialFrom is Dial from a given address, which the server sees as the remote address.
func DialFrom(ctx context.Context, from netip.Addr, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	remote := net.TCPAddrFromAddrPort(to)
	network.Lock()
	defer network.Unlock()
	if l := network.listeners[to]; l != nil {
		client, server := newPair(net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, nextPort(&network.clientPort))), remote)
		select {
		case l.pending <- server:
			return client, nil
		default:
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: remote, Err: syscall.ECONNREFUSED}
}

// Accept returns the next connection, which is a *Conn.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.pending:
		return c, nil
	case <-l.closed:
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
}

// Close frees the address and resets the connections that were not accepted.
func (l *Listener) Close() error {
	network.Lock()
	defer network.Unlock()
	if network.listeners[l.addr] != l {
		return &net.OpError{Op: "close", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
	delete(network.listeners, l.addr)
	close(l.closed)
	for {
		select {
		case c := <-l.pending:
			_ = c.Reset() // cannot fail: only this listener has the connection
		default:
			return nil
		}
	}
}

// Addr returns a *net.TCPAddr.
func (l *Listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }
