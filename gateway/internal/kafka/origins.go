package kafka

import (
	"context"
	"net"
	"net/netip"
)

const (
	heldPerFree  = 9   // connections that an origin may hold for each one that it leaves to the others, as over HTTP
	maxStrangers = 250 // of an origin; a quarter of the broker's default limits.strangers
	maxVerifying = 4   // of an origin; these attempts can fail before the throttle has counted any of them
)

// origin is a host that has connections. It bounds the host's share of what all clients need.
type origin struct {
	host      netip.Addr
	conns     int   // guarded by Server.mu
	strangers slots // its connections to the broker that have not logged in
	verifying slots // its SASL messages that the broker has not answered
}

func newOrigin(host netip.Addr) *origin {
	return &origin{host: host, strangers: make(slots, maxStrangers), verifying: make(slots, maxVerifying)}
}

// addrOf returns a client's IP address.
func addrOf(nc net.Conn) netip.Addr {
	from, _ := netip.ParseAddrPort(nc.RemoteAddr().String()) // otherwise zero, which is not loopback
	return from.Addr().Unmap()
}

// slots is a counting semaphore.
type slots chan struct{}

func (s slots) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s slots) release() { <-s }

// welcome ends the limits of a connection that has not logged in. It may be called again.
func (c *conn) welcome() {
	c.login.stop()
	if c.stranger {
		c.stranger = false
		c.origin.strangers.release()
	}
}
