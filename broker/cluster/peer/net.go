package peer

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// Options configure a node's connections.
type Options struct {
	Cluster uint64
	Self    meta.NodeID
	Addr    string   // the address that other nodes should dial
	Seeds   []string // addresses at which to look for members that cannot be reached
	Build   Build
	Witness Witness    // nil = none
	Recent  *RecentIPs // nil = an empty set

	MinLevel func(joining bool) meta.Level // called in each handshake: nodes with a lower Build.Level are refused; nil = none are

	Supersedes   []uint64               // the values that Cluster had before recoveries
	OnSuperseded func(from meta.NodeID) // called when a node proves that it supersedes Cluster; may be nil

	Process string            // differs between all processes; empty = random
	OnCopy  func(addr string) // called when this process has disconnected for good, because the one at addr is the same node; may be nil

	Secrets func() Secrets // called in each handshake; nil = none
	TLS     *tls.Config    // for both directions, from MutualTLS; nil = plain text
	Auth    bool           // the node authenticates its clients; one that does not would let them bypass the others' rules

	TLSOptional bool // use plaintext with nodes that have no TLS; see negotiate.go

	Timeout time.Duration                                            // silence after which a node is down; 0 = 400 ms
	Dial    func(ctx context.Context, addr string) (net.Conn, error) // nil = TCP
	Log     *slog.Logger                                             // nil = discard

	NoTunnel bool // for tests: the node takes no part in tunnels

	tenure  func() time.Duration
	buffers tlsio.Budget
}

// Witness lets a node learn what another one remembers of it, before any message from that node arrives. Its methods
// must not block.
type Witness interface {
	// Seen returns what to present to a node when dialing it, or nil.
	Seen(node meta.NodeID) json.RawMessage
	// Presented is called in each handshake that a node of the same cluster dialed, even if it is not a known member.
	// It is not called for a member that is refused.
	Presented(from meta.NodeID, addr string, seen json.RawMessage)
}

// complete fills in the defaults, and limits every dial to handshakeTimeout.
func (o *Options) complete() {
	if o.Timeout == 0 {
		o.Timeout = 400 * time.Millisecond
	}
	dial := o.Dial
	o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if dial == nil {
			return netutil.Dialer{Timeout: handshakeTimeout}.DialContext(ctx, "tcp", addr)
		}
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		return dial(ctx, addr)
	}
	if o.Process == "" {
		o.Process = rand.Text()
	}
	if o.Recent == nil {
		o.Recent = NewRecentIPs()
	}
	if o.OnCopy == nil {
		o.OnCopy = func(string) {}
	}
	if o.Secrets == nil {
		o.Secrets = func() Secrets { return Secrets{} }
	}
	o.tenure = func() time.Duration { return 0 }
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
}

// Lane selects the connection of a one-way message.
type Lane uint8

// The lanes.
const (
	Control Lane = iota // small messages whose receiver does not block: it shares the connection with pings
	Data                // log frames; a receiver that blocks slows the sender down
)

// Handler answers a call. It runs in its own goroutine and owns request.
type Handler func(ctx context.Context, from meta.NodeID, request []byte) ([]byte, error)

// Receiver takes a one-way message, on the reader of its connection. The slices are valid until it returns.
type Receiver func(from meta.NodeID, head, body []byte)

// Net is one node's connections to the other members.
//
// Ownership: Handle, Receive, Watch, OnStream and OnJoin are called before Start. Everything else is safe for
// concurrent use.
type Net struct {
	options   Options
	handlers  map[Op]Handler
	receivers map[Op]Receiver
	watchers  []func(node meta.NodeID, up bool)
	onStream  func(from meta.NodeID, nc net.Conn)
	onJoin    Handler

	onIntroduction Handler

	handshakes netutil.HandshakeQueue // the accepted connections that are not authenticated
	serverTLS  *tls.Config            // Options.TLS, with handshakes that wait in that queue

	life   context.Context
	stop   context.CancelFunc
	joined sync.WaitGroup
	counts counters

	links      atomic.Pointer[map[meta.NodeID]*nodeLink] // replaced under mu
	tunnels    atomic.Int32                              // connections of other nodes
	refusalLog atomic.Int64                              // Unix time of the last logged refusal

	admitted atomic.Pointer[time.Time] // when a member first admitted this process
	cleared  chan struct{}             // closed once Start has checked that this process is not a copy of a running node; no node is dialed before
	yielded  sync.Once

	mu        sync.Mutex
	recorded  string      // this node's address in the metadata
	started   atomic.Bool // set under mu
	startedAt time.Time   // set before any connection
}

type counters struct {
	sent, sendfile, refused, downs atomic.Uint64
}

// Stats are counters since New.
type Stats struct {
	SentBytes     uint64
	SendfileBytes uint64 // the part of SentBytes that was not copied
	Refused       uint64 // accepted connections that failed the handshake
	Downs         uint64 // times that a node went down
}

// New returns a Net that has no members and is not started.
func New(o Options) *Net {
	o.complete()
	n := &Net{options: o, handlers: map[Op]Handler{}, receivers: map[Op]Receiver{}}
	n.life, n.stop = context.WithCancel(context.Background())
	n.links.Store(&map[meta.NodeID]*nodeLink{})
	n.cleared, n.options.tenure = make(chan struct{}), n.tenure
	n.handshakes.Limit = maxHandshakes
	n.handshakes.MaxWait = maxHandshakeWait
	if o.TLS != nil {
		n.serverTLS = netutil.HandshakeTLS(o.TLS)
	}
	if !o.NoTunnel {
		n.Handle(nodeop.Tunnel, n.offerTunnel)
	}
	return n
}

// Handle sets the handler of calls with an opcode.
func (n *Net) Handle(op Op, h Handler) { n.handlers[op] = h }

// Receive sets the receiver of one-way messages with an opcode.
func (n *Net) Receive(op Op, r Receiver) { n.receivers[op] = r }

// Watch adds a function that is told when a node goes up or down. Nodes start as down, and calls for one node are
// in order. Messages sent before a node went down may be lost. f must not block.
func (n *Net) Watch(f func(node meta.NodeID, up bool)) { n.watchers = append(n.watchers, f) }

// OnStream sets the function that takes ownership of connections opened with Stream.
func (n *Net) OnStream(f func(from meta.NodeID, nc net.Conn)) { n.onStream = f }

// CountBuffersIn sets the budget for the buffers of TLS. Call it before Start.
func (n *Net) CountBuffersIn(budget tlsio.Budget) { n.options.buffers = budget }

// OnJoin sets the handler of Join. The requesting node is authenticated but need not be a member.
func (n *Net) OnJoin(h Handler) { n.onJoin = h }

// Start accepts connections from l, which Close closes, and dials the members. If the metadata has another address for
// this node than its own, this process may run on a copy of a data directory. Start then first looks for the original
// at that address, and dials nobody until that check has ended.
func (n *Net) Start(l net.Listener) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.startedAt = time.Now()
	n.started.Store(true)
	n.joined.Go(func() { n.accept(l) })
	recorded := n.recorded
	n.joined.Go(func() {
		if recorded != "" && recorded != n.options.Addr {
			n.yieldTo(recorded)
		}
		close(n.cleared)
		n.probeSeeds()
	})
	for _, k := range *n.links.Load() {
		n.joined.Go(k.keep)
	}
}

// SetMembers replaces the set of nodes that may connect and are dialed. Links to new nodes start at once, and links to
// nodes that are no longer listed are closed. The entry for this node only supplies its recorded address, where Start
// looks for an original if this process is a copy.
func (n *Net) SetMembers(nodes []meta.Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	old, links := maps.Clone(*n.links.Load()), map[meta.NodeID]*nodeLink{}
	for _, node := range nodes {
		if node.ID == n.options.Self {
			n.recorded = node.Peer
			continue
		}
		k := old[node.ID]
		delete(old, node.ID)
		if k == nil {
			k = newLink(n, node.ID)
			if n.started.Load() && n.life.Err() == nil {
				n.joined.Go(k.keep)
			}
		}
		k.setAddr(&k.recorded, node.Peer)
		links[node.ID] = k
	}
	n.links.Store(&links)
	for _, k := range old {
		k.remove()
	}
}

// Close closes the listener and every connection except streams, and waits for running handlers.
func (n *Net) Close() {
	n.mu.Lock()
	n.stop()
	n.mu.Unlock()
	n.joined.Wait()
}

func (n *Net) link(node meta.NodeID) *nodeLink { return (*n.links.Load())[node] }

// session returns the connections to a node, or nil while it is down.
func (n *Net) session(node meta.NodeID) *session {
	if k := n.link(node); k != nil {
		return k.session.Load()
	}
	return nil
}

// Up reports whether a node is reachable. This node always is.
func (n *Net) Up(node meta.NodeID) bool { return node == n.options.Self || n.session(node) != nil }

// Build returns what a node announced when it was last reachable. It returns false if the node has not been reachable
// since this one started.
func (n *Net) Build(node meta.NodeID) (Build, bool) {
	if node == n.options.Self {
		return n.options.Build, true
	}
	if k := n.link(node); k != nil {
		if b := k.build.Load(); b != nil {
			return *b, true
		}
	}
	return Build{}, false
}

// Why returns the reason why a node is down, or nil.
func (n *Net) Why(node meta.NodeID) error {
	k := n.link(node)
	if k == nil || n.Up(node) {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.failure
}

// Stats returns the counters.
func (n *Net) Stats() Stats {
	c := &n.counts
	return Stats{SentBytes: c.sent.Load(), SendfileBytes: c.sendfile.Load(), Refused: c.refused.Load(), Downs: c.downs.Load()}
}

// Send queues a one-way message and never blocks. Messages of one lane arrive in order. It returns false when the
// message is dropped because the node is down, the lane has 64 MiB queued, or the message exceeds MaxMessage.
func (n *Net) Send(to meta.NodeID, lane Lane, op Op, m Message) bool {
	s, body := n.session(to), int64(len(m.Body))+m.Size
	if s == nil || int64(len(m.Head))+body > MaxMessage {
		m.done()
		return false
	}
	return s.lanes[lane].put(messageHeader(op, len(m.Head), body), m)
}

// Flush starts writing the messages that were sent as Corked, which wait so that many can share one write. It does not
// wait for the writes.
func (n *Net) Flush() {
	for _, k := range *n.links.Load() {
		if s := k.session.Load(); s != nil {
			s.lanes[Data].uncork()
			s.lanes[Control].uncork()
		}
	}
}

// Broadcast sends a one-way message on the control lane to every node that is up. body must not be modified afterwards.
func (n *Net) Broadcast(op Op, body []byte) {
	for node := range *n.links.Load() {
		n.Send(node, Control, op, Message{Body: body})
	}
}

// Stream opens an authenticated connection that the other node passes to its OnStream function. The caller owns it;
// it is not closed when the node goes down, unless it passes through a tunnel.
//
// Errors: ErrUnreachable.
func (n *Net) Stream(ctx context.Context, to meta.NodeID) (net.Conn, error) {
	k, s := n.link(to), n.session(to)
	if k == nil || s == nil {
		return nil, unreachable(to)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	k.probeDue.Store(true)
	nc, err := k.openStream(ctx, s)
	if err != nil {
		return nil, fmt.Errorf("%w: %v", unreachable(to), err)
	}
	return nc, nil
}

// Errors of calls. Both have a protocol code, so they can be passed on to clients.
var (
	// ErrUnreachable means that the request was not sent.
	ErrUnreachable = &protocol.Error{Code: protocol.NoQuorum, Detail: "the node is unreachable"}
	// ErrLost means that the node went down before it replied. The request may have taken effect.
	ErrLost = &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the node went down before it replied"}
)

func unreachable(node meta.NodeID) error { return fmt.Errorf("node %s: %w", node, ErrUnreachable) }

// probeSeeds finds out which member has each seed address, until one seed has answered and whenever a member is
// down. So a seed that belongs to another cluster is reported even if no member is missing.
func (n *Net) probeSeeds() {
	var answered atomic.Bool
	var probes sync.WaitGroup
	for _, seed := range n.options.Seeds {
		probes.Go(func() {
			// Probe at each Timeout, until the network is closed.
			for running := n.life.Err() == nil; running; running = concurrent.Sleep(n.life, n.options.Timeout) == nil {
				missing := !answered.Load()
				for _, k := range *n.links.Load() {
					missing = missing || k.session.Load() == nil
				}
				if missing && n.probe(seed) {
					answered.Store(true)
				}
			}
		})
	}
	probes.Wait()
}

// probe connects to a seed address to find out which member has it, and records the address for dialing that member. It
// reports whether a member, which may be this node, answered. Refusals are logged, because they point to a wrong
// cluster.join.
func (n *Net) probe(addr string) bool {
	nc, remote, err := n.options.connect(n.life, addr, forProbe, 0)
	if _, refused := err.(*protocol.Error); refused {
		n.logRefusal("a node named in cluster.join refuses this node", addr, err)
	}
	if err != nil {
		return false
	}
	hangUp(nc)
	if k := n.link(remote.Node); k != nil {
		if err := k.admit(n.life, remote, k.addrs()); err != nil {
			n.logRefusal("a node named in cluster.join is refused", addr, err)
			return false
		}
		k.setAddr(&k.probed, addr)
	}
	return true
}

// startGrace is the time after Start during which the denial of an unknown member is not logged. Nodes that join at the
// same time deny each other until they have the list of members. A denial that lasts is repeated, and logged then.
const startGrace = 5 * time.Second

// unknownMember is the Setting field of the denial of a node that has the right cluster but is not known as a member.
const unknownMember = "membership"

// mayPass reports whether err is the denial of an unknown member within startGrace.
func (n *Net) mayPass(err error) bool {
	refusal, refused := errors.AsType[*protocol.Error](err)
	return refused && refusal.Setting == unknownMember && time.Since(n.startedAt) < startGrace
}

// logRefusal logs at most one failed handshake in ten seconds.
func (n *Net) logRefusal(message, addr string, err error) {
	if n.mayPass(err) {
		return
	}
	if now, last := time.Now().Unix(), n.refusalLog.Load(); now-last >= 10 && n.refusalLog.CompareAndSwap(last, now) {
		n.options.Log.Warn(message, "addr", addr, "error", err)
	}
}
