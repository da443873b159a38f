package peer

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// RecentLife is how long a learned IP address stays in use. After that the caches of DNS have expired, and an address
// that is no longer the node's may belong to a stranger.
const RecentLife = 5 * time.Minute

// IPs are the IP addresses of nodes, by the host name and port that each advertises.
type IPs map[string]netip.Addr

// RecentIPs holds the IP addresses from which nodes have recently connected. DNS can give a node's old address, or none,
// for some time after the node has started, so these are dialed beside the names. They grant nothing: whoever answers
// goes through the usual handshake.
//
// Ownership: safe for concurrent use.
type RecentIPs struct {
	changed chan struct{} // capacity 1

	mu      sync.Mutex
	ips     IPs
	learned map[string]time.Time
}

// NewRecentIPs returns an empty set.
func NewRecentIPs() *RecentIPs {
	return &RecentIPs{changed: make(chan struct{}, 1), ips: IPs{}, learned: map[string]time.Time{}}
}

// Changed receives a value after a node has connected from a new address. It serves one receiver.
func (r *RecentIPs) Changed() <-chan struct{} { return r.changed }

// All returns a copy of the addresses.
func (r *RecentIPs) All() IPs {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	return maps.Clone(r.ips)
}

// Add adds addresses that were stored or passed on. They replace none, because they may be older.
func (r *RecentIPs) Add(ips IPs) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	for name, ip := range ips {
		if _, known := r.ips[name]; !known && ip.IsValid() && len(r.ips) < 2*meta.MaxNodes {
			r.ips[name], r.learned[name] = ip, time.Now()
		}
	}
}

// learn records the address of an authenticated node that has dialed nc, and reports whether it is new. The address
// must be both the source of the connection and the one in the node's HELLO, which the proof covers. So the address of
// a NAT gateway, a proxy or a relaying node is never taken for the node's.
func (r *RecentIPs) learn(remote hello, nc net.Conn) bool {
	if !IsName(remote.Addr) || !remote.IP.IsValid() || remote.IP != ipOf(nc.RemoteAddr()) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	isNew := r.ips[remote.Addr] != remote.IP
	r.ips[remote.Addr], r.learned[remote.Addr] = remote.IP, time.Now()
	if isNew {
		concurrent.Wake(r.changed)
	}
	return isNew
}

// addr returns the address to dial beside a host name and port, or "".
func (r *RecentIPs) addr(name string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	ip, known := r.ips[name]
	_, port, err := net.SplitHostPort(name)
	if !known || err != nil {
		return ""
	}
	return net.JoinHostPort(ip.String(), port)
}

// expire forgets the addresses that are older than RecentLife. The caller holds mu.
func (r *RecentIPs) expire() {
	for name, at := range r.learned {
		if time.Since(at) >= RecentLife {
			delete(r.ips, name)
			delete(r.learned, name)
		}
	}
}

// IsName reports whether addr has a host name, and not an IP address.
func IsName(addr string) bool {
	_, err := netip.ParseAddrPort(addr)
	return addr != "" && err != nil
}

// ipOf returns the IP address of one end of a connection, or the zero value if it has none.
func ipOf(addr net.Addr) netip.Addr {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}
	}
	return tcp.AddrPort().Addr().Unmap()
}

// connectToJoin opens a connection for a request to join, to addr or to the recent IP address of the node with that name.
func (o *Options) connectToJoin(ctx context.Context, addr string) (net.Conn, error) {
	addrs := []string{addr}
	if recent := o.Recent.addr(addr); recent != "" {
		addrs = append(addrs, recent)
	}
	nc, _, err := netutil.Race[net.Conn]{Addrs: addrs, Discard: hangUp, Connect: func(ctx context.Context, addr string) (net.Conn, error) {
		nc, _, err := o.connect(ctx, addr, forJoin, 0)
		return nc, err
	}}.Run(ctx)
	return nc, err
}
