package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// A copy of a data directory has the original's node id, so a link admits one process of a node at a time. Another
// process takes its place only if no third one answers at the node's known addresses and its connections are quiet.

const (
	searchTimeout = 2 * time.Second // for an answer at a node's known addresses; less than handshakeTimeout
	copyMemory    = time.Minute     // after a copy's last attempt
	maxCopies     = 16              // remembered per node; the oldest is forgotten
)

// knownCopy is a process that was seen running beside an older one of the same node. It stays refused while it keeps
// trying, or it would take the original's place at the original's next restart.
type knownCopy struct {
	process string
	refusal error
	last    time.Time
}

// occupant is the one process that a link accepts as its node, with the copies that it refuses. It is guarded by
// nodeLink.mu.
type occupant struct {
	process string
	heard   time.Time // when it last connected or sent on its control connection; zero once that is closed
	copies  []knownCopy
}

// refusalOf returns the refusal for a process that is known to be a copy of the node, or nil for any other. Each
// attempt of a copy renews its entry, and entries without an attempt for copyMemory are forgotten.
func (o *occupant) refusalOf(process string, now time.Time) error {
	o.copies = slices.DeleteFunc(o.copies, func(c knownCopy) bool { return now.Sub(c.last) > copyMemory })
	for i := range o.copies {
		if c := &o.copies[i]; c.process == process {
			c.last = now
			return c.refusal
		}
	}
	return nil
}

// duplicate returns the refusal for a process at addr that runs on a copy of a member's data directory. The Setting
// field carries the address of the original, so that the copy can verify the claim before it stops.
func duplicate(node meta.NodeID, addr, original string) error {
	return &protocol.Error{Code: protocol.Exists, Setting: original,
		Detail: fmt.Sprintf("member %s is running at %q, and the process at %q uses a copy of its data directory", node, original, addr),
		Hint:   "stop the copy. To add a node, join with an empty directory; to try out copies, use a network that does not reach this cluster"}
}

// admit decides whether an authenticated process may act as the link's node. A process other than the known one is
// either a restart or a copy of the data directory. To tell which, admit looks for another process of the node at
// addrs, and waits for the old connections to go silent.
//
// Errors: protocol.Exists if another process answers; protocol.NoQuorum while another keeps its connections busy.
func (k *nodeLink) admit(ctx context.Context, claim hello, addrs []string) error {
	k.mu.Lock()
	known, refusal := k.occupant.process == claim.Process, k.occupant.refusalOf(claim.Process, time.Now())
	k.mu.Unlock()
	if refusal != nil {
		return refusal
	}
	if known && k.occupy(claim) {
		return nil
	}
	o := &k.net.options
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	if other, addr, found := o.search(ctx, k.node, addrs); found && other.Process != claim.Process {
		refusal = duplicate(k.node, claim.Addr, addr)
		// The process that has been a member for longer (its tenure) is the original. The copy stays refused, or it
		// would take the original's place at the original's next restart.
		if claim.Tenure <= other.Tenure {
			k.remember(knownCopy{claim.Process, refusal, time.Now()})
		}
		return refusal
	}
	for !k.occupy(claim) { // after a power cut, the old connections take a moment to time out
		if concurrent.Sleep(ctx, o.Timeout/pingsPerTimeout) != nil {
			return &protocol.Error{Code: protocol.NoQuorum,
				Detail: fmt.Sprintf("another process of member %s than the one at %q is connected to node %s", k.node, claim.Addr, o.Self),
				Hint:   "if both are running, one uses a copy of the other's data directory: stop the copy"}
		}
	}
	return nil
}

// occupy accepts the process that sent claim as the link's node, and reports whether it did. It refuses while a
// different process still has a session or has been heard recently, because only one process may act as a node at a
// time.
func (k *nodeLink) occupy(claim hello) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	o := &k.occupant
	if o.process != claim.Process && (k.session.Load() != nil || time.Since(o.heard) < k.net.options.Timeout) {
		return false
	}
	o.process, o.heard = claim.Process, time.Now()
	return true
}

// remember adds a process to the known copies of the link's node, unless it is listed already. It then stays refused
// even while the original restarts. The oldest entry beyond maxCopies is dropped.
func (k *nodeLink) remember(c knownCopy) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if o := &k.occupant; o.refusalOf(c.process, c.last) == nil {
		o.copies = append(o.copies[max(0, len(o.copies)-maxCopies+1):], c)
	}
}

// heardConn is an accepted control connection. Its pings show that a node lives even if it cannot be dialed.
type heardConn struct {
	net.Conn
	link *nodeLink
}

// Read also records on the link that the node's process was just heard, or clears that time if the connection has
// failed. nodeLink.occupy uses the time to tell whether that process still lives.
func (c heardConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	c.link.occupant.heard = (time.Time{})
	if err == nil {
		c.link.occupant.heard = time.Now()
	}
	return n, err
}

// search returns the first process of a node that answers at one of addrs.
func (o *Options) search(ctx context.Context, node meta.NodeID, addrs []string) (_ hello, addr string, found bool) {
	if len(addrs) == 0 {
		return hello{}, "", false
	}
	remote, i, err := netutil.Race[hello]{Addrs: addrs, Discard: func(hello) {}, Connect: func(ctx context.Context, addr string) (hello, error) {
		remote, err := o.identify(ctx, addr)
		if err == nil && (remote.Cluster != o.Cluster || remote.Node != node) {
			err = errors.New("another node has the address")
		}
		return remote, err
	}}.Run(ctx)
	return remote, addrs[i], err == nil
}

// identify finds out which process answers at addr, and returns its authenticated HELLO. It connects like a joining
// node without an ID or a cluster. The other side therefore records nothing, and does not start a search of its own for
// this node.
func (o Options) identify(ctx context.Context, addr string) (hello, error) {
	o.Cluster, o.Self, o.OnSuperseded = 0, 0, nil
	nc, remote, err := o.connect(ctx, addr, forJoin, 0)
	if err == nil {
		hangUp(nc)
	}
	return remote, err
}

// tenure returns the time since a member first admitted this process, or 0. Of two processes with one node ID, the one
// with the longer tenure counts as the original.
func (n *Net) tenure() time.Duration {
	if since := n.admitted.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// yieldTo is called when a member has refused this process as a copy of the one at addr. The refusal carries no proof,
// so yieldTo asks addr itself. If another process of this node answers there, and has been a member at least as long,
// this one closes all connections permanently.
func (n *Net) yieldTo(addr string) {
	o := &n.options
	ctx, cancel := context.WithTimeout(n.life, searchTimeout)
	defer cancel()
	if other, _, found := o.search(ctx, o.Self, []string{addr}); found && other.Process != o.Process && n.tenure() <= other.Tenure {
		n.yielded.Do(func() {
			n.stop()
			o.OnCopy(addr)
		})
	}
}
