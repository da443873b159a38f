package netutil

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// resolveStagger is how long a lookup runs before the next nameserver is asked beside it. A resolver alone waits 5 s
// for each silent nameserver and each search domain, which is longer than most callers wait for a connection.
const resolveStagger = 500 * time.Millisecond

// Dialer is net.Dialer, except that a silent nameserver, or a silent IP address of a host that has several, delays it
// only briefly. The zero value is ready.
type Dialer struct {
	Timeout time.Duration // for each IP address, not counting the lookup; 0 = none
}

// DialContext connects to addr. For a TCP address with a host name, it asks further nameservers while the first is
// silent, and then tries the host's IP addresses with overlapping attempts. Any other address goes to net.Dialer.
func (d Dialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: d.Timeout}
	host, port, err := net.SplitHostPort(addr)
	// name is the error of parsing host as an IP address, and so is nil unless host is a name.
	if _, name := netip.ParseAddr(host); err != nil || name == nil || host == "" || network != "tcp" {
		return dialer.DialContext(ctx, network, addr)
	}
	servers := nameservers{dial: net.DefaultResolver.Dial}
	ips, err := lookup(ctx, host, net.DefaultResolver.LookupIPAddr, servers.only(1), servers.only(2), servers.only(0))
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	failures := make([]error, len(ips))
	conn, _, err := race(ctx, len(ips), DialStagger, func(ctx context.Context, i int) (conn net.Conn, _ error) {
		conn, failures[i] = dialer.DialContext(ctx, network, net.JoinHostPort(ips[i].String(), port))
		return conn, failures[i]
	}, func(c net.Conn) { c.Close() }, nil, nil)
	if err != nil {
		return nil, cmp.Or(failures...)
	}
	return conn, nil
}

var errSkipped = errors.New("another lookup asks this nameserver")

type resolver func(ctx context.Context, host string) ([]net.IPAddr, error)

// lookup resolves a host with the system's resolver. While that takes long, it also asks the others in turn.
// Only the system's resolver can make it fail, because a later nameserver may not know private names.
func lookup(ctx context.Context, host string, system resolver, others ...resolver) ([]net.IPAddr, error) {
	ips, _, err := race(ctx, 1+len(others), resolveStagger, func(ctx context.Context, i int) ([]net.IPAddr, error) {
		if i == 0 {
			return system(ctx, host)
		}
		ips, err := others[i-1](ctx, host)
		if err != nil {
			return nil, errSkipped
		}
		return ips, nil
	}, func([]net.IPAddr) {}, func(err error) bool { return err != errSkipped }, nil)
	return ips, err
}

// nameservers numbers the configured nameservers in the order in which resolvers ask for them. Package net does not
// list them, but its resolver goes on to the next one as soon as dialing fails.
type nameservers struct {
	dial func(ctx context.Context, network, addr string) (net.Conn, error) // nil = net.Dialer

	mu    sync.Mutex
	addrs []string
}

// only returns a resolver that asks only the nameserver with this index, from 0 to 2. Package net cannot select one, so
// the resolver refuses to dial the others, which makes it move on at once.
func (s *nameservers) only(index int) resolver {
	r := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if s.index(addr) != index {
			return nil, errSkipped
		}
		if s.dial == nil {
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
		return s.dial(ctx, network, addr)
	}}
	return r.LookupIPAddr
}

// index returns the number of the nameserver at addr, and gives one that is new the next number.
func (s *nameservers) index(addr string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.addrs, addr) {
		s.addrs = append(s.addrs, addr)
	}
	return slices.Index(s.addrs, addr)
}
