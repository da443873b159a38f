package wire

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Pauses between attempts to reach a node at its advertised address. They double from retryNodeLow.
const (
	retryNodeLow  = 250 * time.Millisecond
	retryProven   = 2 * time.Second // the longest, if the address has worked before
	retryUnproven = time.Minute     // the longest otherwise
)

// maxFallbacks is how many advertised addresses one Connect tries.
const maxFallbacks = 3

// nodes are the addresses of a Peer: those that it was given, and those that its cluster advertises. It does no I/O.
// Times are those of Peer.Now.
//
// Ownership: safe for concurrent use.
type nodes struct {
	given []string // immutable

	// guarded by mu
	mu        sync.Mutex
	preferred string // the address that is tried first; empty = the first given one
	id        uint64 // the node id of the first connection, which all nodes of a cluster share
	idFrom    string // the given address that reported it; empty = none yet
	members   []*clusterNode
	drained   map[string]int64 // when an address was last left with runs in flight
}

// clusterNode is a member of the cluster, with the results of connecting to its advertised address.
type clusterNode struct {
	adminwire.RouteNode
	proven   bool          // a connection has succeeded
	took     time.Duration // duration of the last successful handshake
	failures int           // failed attempts since then
	timedOut bool          // the last attempt timed out
	retryAt  int64         // the earliest time for the next attempt
}

// neverReached reports whether the address has been tried and has never worked.
func (m *clusterNode) neverReached() bool { return !m.proven && m.failures > 0 }

// learn replaces the list of members, and keeps what is known about connecting to each unchanged address. local says
// that the list came from this machine. A loopback address in a list from elsewhere means another machine, so it is
// ignored.
func (n *nodes) learn(list []adminwire.RouteNode, local bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	members := make([]*clusterNode, 0, len(list))
	for _, node := range list {
		host, _, err := net.SplitHostPort(node.Client)
		if err != nil || !local && namesThisMachine(host) {
			continue
		}
		m := n.find(node.ID)
		switch {
		case m == nil || m.Client != node.Client:
			m = new(clusterNode)
		case node.Up && !m.Up: // it was down, which explains its failures
			m.failures, m.timedOut, m.retryAt = 0, false, 0
		}
		m.RouteNode = node
		members = append(members, m)
	}
	n.members = members
}

// namesThisMachine reports whether host is a loopback or unspecified address, which leads to whichever machine dials
// it.
func namesThisMachine(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host == "" || strings.EqualFold(host, "localhost")
	}
	return ip.IsLoopback() || ip.Unmap().IsUnspecified()
}

// find returns a member, or nil. The caller holds mu.
func (n *nodes) find(id uint64) *clusterNode {
	for _, m := range n.members {
		if m.ID == id {
			return m
		}
	}
	return nil
}

// lookup returns a copy of a member. ok is false if it is unknown or has no usable address.
func (n *nodes) lookup(id uint64) (_ clusterNode, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if m := n.find(id); m != nil {
		return *m, true
	}
	return clusterNode{}, false
}

// reached records a successful connection to a member.
func (n *nodes) reached(id uint64, took time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if m := n.find(id); m != nil {
		*m = clusterNode{RouteNode: m.RouteNode, proven: true, took: took}
	}
}

// failed records a failed attempt to connect to a member, sets the time of the next attempt, and reports whether the
// failure is the first in a row. The pause doubles with each failure. It stays short for an address that has worked
// before, and is long from the start for one that times out and has never worked, since each such attempt takes long.
func (n *nodes) failed(id uint64, timedOut bool, now int64) (first bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.find(id)
	if m == nil {
		return false
	}
	longest := retryUnproven
	if m.proven {
		longest = retryProven
	}
	pause := min(retryNodeLow<<min(m.failures, maxDoublings), longest)
	if timedOut && !m.proven {
		pause = max(pause, longest/4)
	}
	m.failures, m.timedOut, m.retryAt = m.failures+1, timedOut, now+int64(pause)
	return m.failures == 1
}

// reserveProbe reports whether a member's address is due for another test. If so, it postpones the next test until
// then, so that only one runs at a time.
func (n *nodes) reserveProbe(id uint64, now, then int64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.find(id)
	if m == nil || now < m.retryAt {
		return false
	}
	m.retryAt = then
	return true
}

// alternative reports whether a connection to a node could fail over to another address.
func (n *nodes) alternative(node uint64) bool {
	if len(n.given) > 1 {
		return true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.members, func(m *clusterNode) bool { return m.ID != node && !m.neverReached() })
}

// candidates returns the addresses that Connect tries, in order, and the members among them by address. Advertised
// addresses follow the given ones, those with the fewest failures first. One that timed out is omitted until retryAt.
func (n *nodes) candidates(now int64) (addrs []string, advertised map[string]clusterNode) {
	n.mu.Lock()
	defer n.mu.Unlock()
	list := slices.DeleteFunc(slices.Clone(n.members), func(m *clusterNode) bool {
		return slices.Contains(n.given, m.Client) || m.timedOut && now < m.retryAt
	})
	rank := func(m *clusterNode) int {
		if m.Client == n.preferred {
			return -1
		}
		return m.failures
	}
	slices.SortStableFunc(list, func(a, b *clusterNode) int { return rank(a) - rank(b) })
	addrs = slices.Clone(n.given)
	for _, m := range list {
		if len(advertised) == maxFallbacks || slices.Contains(addrs, m.Client) {
			continue
		}
		if advertised == nil {
			advertised = make(map[string]clusterNode)
		}
		addrs, advertised[m.Client] = append(addrs, m.Client), *m
	}
	// Rotate the list, so that the preferred address comes first.
	first := max(0, slices.Index(addrs, n.preferred))
	return slices.Concat(addrs[first:], addrs[:first]), advertised
}

// chosen records that Connect reached the broker with this id at addr, so that the next Connect tries addr first. If
// the address of the first connection now has another id, its broker was replaced, and the members of the old cluster
// are forgotten.
func (n *nodes) chosen(addr string, id uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.preferred = addr
	if n.idFrom == "" || n.idFrom == addr {
		if n.id != id {
			n.members = nil
		}
		n.id, n.idFrom = id, addr
	}
}

// avoid makes the next Connect start at the address after addr, whose node has failed or is overloaded. It does nothing
// if addr is no longer first, so that several connections that fail together move on only once.
func (n *nodes) avoid(addr string, now int64) {
	addrs, _ := n.candidates(now)
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(addrs) > 1 && addrs[0] == addr {
		n.preferred = addrs[1]
	}
}

// reserveDrain reports whether a busy connection to addr may be drained after NO_QUORUM. It allows that once in
// drainInterval.
func (n *nodes) reserveDrain(addr string, now int64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.drained, func(_ string, at int64) bool { return now-at >= int64(drainInterval) })
	if _, recent := n.drained[addr]; recent {
		return false
	}
	if n.drained == nil {
		n.drained = make(map[string]int64)
	}
	n.drained[addr] = now
	return true
}

// checkID keeps a client from using two unrelated brokers as if they were one cluster: it refuses a broker whose ID
// differs from that of the first connection. The address of that first connection may change its ID, because its broker
// may have been replaced. That exception does not apply when it is dialed as an advertised address.
func (n *nodes) checkID(addr string, id uint64, advertised bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.id == id || !advertised && (n.idFrom == "" || n.idFrom == addr) {
		return nil
	}
	return fmt.Errorf("not in the same cluster as %s (id %016x, expected %016x)", n.idFrom, id, n.id)
}
