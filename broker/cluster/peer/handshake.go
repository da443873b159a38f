package peer

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/releases"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// The handshake is two requests, after the TLS handshake if there is one. HELLO exchanges identities and nonces.
// PROOF exchanges HMAC-SHA-256 of both HELLO payloads under the shared secret. The dialer proves first, so a
// connection that does not know the secret gets nothing to test guesses against.

// version is the version of the protocol between nodes. Nodes refuse a different one.
const version = 1

// handshakeTimeout bounds connecting to an IP address, and then again the handshake. Resolving a name is not counted.
const handshakeTimeout = 5 * time.Second

// purpose says what a connection is for.
type purpose string

const (
	forControl purpose = "control"
	forData    purpose = "data"
	forCalls   purpose = "calls"
	forStream  purpose = "stream" // handed over after the handshake
	forProbe   purpose = "probe"  // closed after the handshake; finds out which node has an address
	forJoin    purpose = "join"   // one request from a node that has no cluster yet
	forTunnel  purpose = "relay"  // one request that names a member; the rest is copied to and from its listener
	forEcho    purpose = "echo"   // tests a route
)

// hello is the JSON payload of HELLO and of its response.
type hello struct {
	Version int             `json:"version"`
	Cluster uint64          `json:"cluster"`
	Node    meta.NodeID     `json:"node"`
	Addr    string          `json:"addr"`
	IP      netip.Addr      `json:"ip,omitzero"` // of the dialer's end of the connection, if Addr is a name; see RecentIPs
	Nonce   string          `json:"nonce"`
	Auth    bool            `json:"auth,omitempty"`
	Purpose purpose         `json:"purpose,omitempty"`
	To      meta.NodeID     `json:"to,omitempty"`   // the node that the dialer expects; 0 = any
	Seen    json.RawMessage `json:"seen,omitempty"` // what the dialer's Witness knows of that node
	Build

	Supersedes []uint64 `json:"supersedes,omitempty"`

	Process string        `json:"process,omitempty"` // tells a node from a restart or a copy of it, which have the same ID
	Tenure  time.Duration `json:"tenure,omitempty"`  // see Net.tenure

	TLSOptional bool `json:"tls_optional,omitempty"` // the node has TLS, and uses it if asked
	UseTLS      bool `json:"use_tls,omitempty"`      // in an otherwise empty response: connect again with TLS
}

// Build identifies the program that a node runs.
type Build struct {
	Release string     `json:"release,omitempty"` // as millrace version prints it
	Level   meta.Level `json:"level,omitempty"`
	Hold    meta.Level `json:"hold,omitempty"` // the level at which the node holds the upgrade, or 0
}

// hello returns the payload of this node's HELLO, with a fresh nonce. A dialer passes the connection's purpose and the
// node that it expects, which is then also shown what the Witness remembers of it. The accepting side passes "" and 0.
func (o *Options) hello(nc net.Conn, p purpose, to meta.NodeID) []byte {
	var ip netip.Addr
	if dialer := p != ""; dialer && IsName(o.Addr) {
		ip = ipOf(nc.LocalAddr())
	}
	var seen json.RawMessage
	if o.Witness != nil && to != 0 {
		seen = o.Witness.Seen(to)
	}
	b, err := json.Marshal(hello{Version: version, Seen: seen, Cluster: o.Cluster, Node: o.Self, Addr: o.Addr, IP: ip, Auth: o.Auth, Nonce: rand.Text(), Purpose: p, To: to, Supersedes: o.Supersedes, Build: o.Build,
		Process: o.Process, Tenure: o.tenure(), TLSOptional: o.TLSOptional})
	if err != nil {
		panic(err) // strings and numbers only
	}
	return b
}

// Secrets are the shared secrets of a node. Both are accepted. The second is presented only to a node that refuses
// the first.
type Secrets struct {
	First  []byte // empty = none
	Second []byte // empty = only the first
}

// all returns the distinct secrets, in the order in which to try them. A node has two while the cluster's secret is
// being replaced. The first is returned even if it is empty, since nodes without a secret prove the empty one.
func (s Secrets) all() [][]byte {
	if len(s.Second) == 0 || bytes.Equal(s.First, s.Second) {
		return [][]byte{s.First}
	}
	return [][]byte{s.First, s.Second}
}

// prove returns the HMAC with which one side shows that it knows the secret. It covers both HELLO payloads, with their
// nonces, and the side's role, so a proof can be neither replayed nor sent back.
func prove(secret []byte, role string, request, reply []byte) []byte {
	mac := hmac.New(sha256.New, secret)
	fmt.Fprintf(mac, "millrace peer %s %d %s%s", role, len(request), request, reply)
	return mac.Sum(nil)
}

func denied(format string, args ...any) error {
	return &protocol.Error{Code: protocol.Denied, Detail: fmt.Sprintf(format, args...)}
}

var errSecret = &protocol.Error{Code: protocol.Unauthenticated, Detail: "the nodes do not have the same secret", Hint: "compare their cluster.secret_file and cluster.second_secret_file"}

// errNotJoined replaces the denial with which a node that has no cluster yet answers a member. It is not logged as a
// refusal, because it is part of every founding.
var errNotJoined = errors.New("the process at its address has not joined the cluster yet")

// connect dials addr and authenticates, for a purpose p. to is the node that must answer, or 0 for any. If the other
// node refuses the first secret, it dials again with the second. It has read nothing past the handshake when it
// returns, so the connection can be handed over.
func (o *Options) connect(ctx context.Context, addr string, p purpose, to meta.NodeID) (nc net.Conn, remote hello, err error) {
	for _, secret := range o.Secrets().all() {
		err = o.negotiate(func(encrypt bool) (err error) {
			nc, remote, err = o.connectWith(ctx, encrypt, secret, addr, p, to)
			return err
		})
		if !errors.Is(err, protocol.Unauthenticated) {
			break
		}
	}
	return nc, remote, err
}

// connectWith is one attempt of connect, with one secret, and with TLS if encrypt is true. It closes the connection if
// the handshake fails or takes longer than handshakeTimeout.
func (o *Options) connectWith(ctx context.Context, encrypt bool, secret []byte, addr string, p purpose, to meta.NodeID) (net.Conn, hello, error) {
	nc, err := o.Dial(ctx, addr)
	if err != nil {
		return nil, hello{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if encrypt {
		nc = tlsio.Client(nc, o.TLS, o.buffers)
	}
	stop := context.AfterFunc(ctx, func() { hangUp(nc) })
	remote, err := o.greet(nc, secret, p, to)
	if !stop() {
		err = fmt.Errorf("handshake with %s: %w", addr, ctx.Err())
	}
	if err = o.checkSuperseded(ctx, addr, p, remote, err); err != nil {
		hangUp(nc)
		return nil, hello{}, err
	}
	return nc, remote, nil
}

// greet is the dialer's side of the handshake. It exchanges HELLO, proves that it knows the secret, and checks the
// other node's proof and release. A broker's client port answers HELLO with UNSUPPORTED, which is reported as a
// mistaken address.
func (o *Options) greet(nc net.Conn, secret []byte, p purpose, to meta.NodeID) (remote hello, err error) {
	request := o.hello(nc, p, to)
	reply, err := exchange(nc, nodeop.Hello, request, maxHandshake)
	if refusal, ok := err.(*protocol.Error); ok && refusal.Code == protocol.Unsupported {
		return remote, denied("%s is a client address; name the node's listen.peer address", nc.RemoteAddr())
	}
	if err != nil {
		return remote, err
	}
	if remote, err = parseReply(reply); err != nil {
		return remote, err
	}
	proof, err := exchange(nc, nodeop.Proof, prove(secret, "dialer", request, reply), maxHandshake)
	if errors.Is(err, protocol.Denied) && remote.Cluster == 0 && o.Cluster != 0 {
		err = errNotJoined
	}
	if err == nil && !hmac.Equal(proof, prove(secret, "acceptor", request, reply)) {
		err = errSecret
	}
	if err == nil {
		err = o.checkLevel(remote)
	}
	return remote, err
}

// checkLevel refuses a node whose release would misread the cluster's data, or that holds the upgrade at a release that
// this build cannot return to.
func (o *Options) checkLevel(remote hello) error {
	switch {
	case o.MinLevel == nil:
	case remote.Level < o.MinLevel(remote.Purpose == forJoin):
		return denied("node %s at %q runs a release that cannot read the data of this cluster; upgrade it to %s", remote.Node, remote.Addr, o.Build.Release)
	case remote.Hold != 0 && remote.Hold < meta.BaseLevel:
		return denied("node %s at %q has upgrade.hold = %s, to which this cluster cannot return; remove the setting, and restart that node",
			remote.Node, remote.Addr, releases.At(remote.Hold).Version)
	}
	return nil
}

// exchange sends one request and reads its response.
func exchange(nc net.Conn, op Op, request []byte, limit uint64) ([]byte, error) {
	var h protocol.Header
	h.PutRequest(op, 0, 0, 1, 0, 0, len(request))
	if _, err := nc.Write(slices.Concat(h[:], request)); err != nil {
		return nil, err
	}
	f, err := (&reader{from: nc, limit: limit, exact: true}).next()
	switch {
	case err != nil:
		return nil, err
	case f.Magic() != protocol.MagicResponse:
		return nil, fmt.Errorf("%s is not a millrace peer address", nc.RemoteAddr())
	}
	return f.payload, f.err()
}

// answer serves one request of a handshake: it reads the request, and sends what f returns. A frame other than a
// request with the opcode op most likely comes from a client that dialed the wrong port, so the refusal says so. It
// returns the refusal that it sent, or an error of the connection.
func answer(nc net.Conn, op Op, f func(request []byte) ([]byte, error)) error {
	request, err := (&reader{from: nc, limit: maxHandshake, exact: true}).next()
	if err != nil {
		return err
	}
	var reply []byte
	if request.Magic() == protocol.MagicRequest && request.Opcode() == op {
		reply, err = f(request.payload)
	} else {
		err = denied("%s is the address for other nodes (listen.peer); clients connect to listen.client", nc.LocalAddr())
	}
	h, payload := responseHeader(request.Opcode(), request.Correlation(), reply, err)
	_, failed := nc.Write(slices.Concat(h[:], payload))
	if err == nil {
		err = failed
	}
	return err
}

// admit is the acceptor's side of the handshake. It answers HELLO, where it refuses another protocol version and a
// missing TLS, and then PROOF, where it checks the secret and the dialer's identity. skippedTLS says that this node has
// TLS and the connection does not.
func (n *Net) admit(ctx context.Context, nc net.Conn, skippedTLS bool) (remote hello, err error) {
	o := &n.options
	var request, reply []byte
	err = answer(nc, nodeop.Hello, func(b []byte) ([]byte, error) {
		if err := json.Unmarshal(b, &remote); err != nil {
			return nil, denied("malformed HELLO")
		}
		if skippedTLS && remote.TLSOptional {
			// Both nodes have TLS, so the dialer is asked to connect again with it.
			return json.Marshal(hello{UseTLS: true})
		}
		if skippedTLS && !o.TLSOptional {
			return nil, denied("one node requires TLS between nodes, and the other has none; while you turn TLS on or off, set cluster.tls_mode = optional on the nodes that have it")
		}
		request, reply = b, o.hello(nc, "", 0)
		if remote.Version != version {
			return nil, denied("node %s speaks peer protocol %d, node %s speaks %d", o.Self, version, remote.Node, remote.Version)
		}
		return reply, nil
	})
	if err != nil {
		return remote, err
	}
	if skippedTLS && remote.TLSOptional {
		return remote, errUseTLS
	}
	return remote, answer(nc, nodeop.Proof, func(proof []byte) ([]byte, error) {
		// More than one secret is valid while the secret is being changed.
		for _, secret := range o.Secrets().all() {
			if hmac.Equal(proof, prove(secret, "dialer", request, reply)) {
				return prove(secret, "acceptor", request, reply), n.checkAuthenticated(ctx, remote)
			}
		}
		return nil, errSecret
	})
}

// checkAuthenticated decides whether a dialer that knows the secret may connect. It refuses a release that is too old,
// the wrong identity, and a second process with a member's ID. It also gives the Witness what the dialer remembers of
// this node, which reveals a data directory that was rolled back. A probe is only checked, and changes nothing.
func (n *Net) checkAuthenticated(ctx context.Context, remote hello) error {
	o := &n.options
	if err := o.checkLevel(remote); err != nil {
		return err
	}
	err := n.checkIdentity(remote)
	if remote.Purpose == forProbe {
		return err
	}
	if err == nil && remote.Node == o.Self && remote.Process != o.Process {
		return duplicate(o.Self, remote.Addr, o.Addr)
	}
	if k := n.link(remote.Node); k != nil {
		if err == nil {
			err = k.admit(ctx, remote, k.addrs())
		}
		if err != nil {
			return err
		}
	}
	if o.Witness != nil && remote.Cluster == o.Cluster && remote.To == o.Self {
		o.Witness.Presented(remote.Node, remote.Addr, remote.Seen)
	}
	return err
}

// checkIdentity refuses an authenticated node that must not talk to this one: it belongs to another cluster or to this
// one before a recovery, differs in the auth setting, meant to dial another node, or is not a member. Joining nodes,
// introductions and this node's own probes need no membership.
func (n *Net) checkIdentity(remote hello) error {
	o := &n.options
	switch {
	case slices.Contains(o.Supersedes, remote.Cluster):
		return refuseFormer(remote)
	case remote.Auth != o.Auth:
		onOff := map[bool]string{true: "on", false: "off"}
		return denied("node %s at %q has auth = %s, node %s at %q has auth = %s; all nodes need the same", remote.Node, remote.Addr, onOff[remote.Auth], o.Self, o.Addr, onOff[o.Auth])
	case remote.Purpose == forJoin && remote.Cluster == 0:
		return nil
	case remote.Cluster != o.Cluster:
		return denied("node %s at %q belongs to cluster %016x, node %s at %q to cluster %016x", remote.Node, remote.Addr, remote.Cluster, o.Self, o.Addr, o.Cluster)
	case remote.To != 0 && remote.To != o.Self:
		return denied("%q is the address of node %s, not of node %s", o.Addr, o.Self, remote.To)
	// A probe by this node itself, and an introduction, need no membership.
	case remote.Node == o.Self && remote.Purpose == forProbe, remote.Purpose == forIntroduction:
		return nil
	case n.link(remote.Node) == nil:
		return &protocol.Error{Code: protocol.Denied, Setting: unknownMember,
			Detail: fmt.Sprintf("node %s at %q is not another member of cluster %016x", remote.Node, remote.Addr, o.Cluster)}
	}
	return nil
}

// JoinReply is what one address answered to Join.
type JoinReply struct {
	Addr string
	Body []byte
	Err  error
}

// Join sends a request to the OnJoin function of the node at each address, one at a time, on behalf of a node that has
// no cluster yet. An address that is slow to answer is passed over until the others have had their turn.
func Join(ctx context.Context, o Options, addrs []string, request []byte) iter.Seq[JoinReply] {
	o.complete()
	type attempt struct {
		nc  net.Conn
		err error
	}
	race := netutil.Race[attempt]{
		Connect: func(ctx context.Context, addr string) (attempt, error) {
			nc, err := o.connectToJoin(ctx, addr)
			return attempt{nc, err}, nil
		},
		Discard: func(a attempt) {
			if a.err == nil {
				hangUp(a.nc)
			}
		},
	}
	return func(yield func(JoinReply) bool) {
		for race.Addrs = slices.Clone(addrs); len(race.Addrs) > 0; {
			first, i, _ := race.Run(ctx) // a failure is a result too
			reply := JoinReply{Addr: race.Addrs[i], Err: first.err}
			if first.err == nil {
				reply.Body, reply.Err = askOnce(ctx, first.nc, request)
			}
			if !yield(reply) {
				return
			}
			race.Addrs = slices.Delete(race.Addrs, i, i+1)
		}
	}
}

// askOnce sends one request, and closes the connection.
func askOnce(ctx context.Context, nc net.Conn, request []byte) ([]byte, error) {
	defer hangUp(nc)
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { hangUp(nc) })()
	return exchange(nc, nodeop.Join, request, MaxMessage)
}

// Identify returns the id of the authenticated process at addr, which need not be a member of a cluster.
func Identify(ctx context.Context, o Options, addr string) (meta.NodeID, error) {
	o.complete()
	remote, err := o.identify(ctx, addr)
	return remote.Node, err
}

// ErrNoMember is the error of BuildAt for an address at which no member of the cluster runs.
var ErrNoMember = errors.New("no member of the cluster answers")

// BuildAt returns what the member of o.Cluster at addr runs. An error other than ErrNoMember means that a node runs
// there, but that the two disagree, for example about the secret or TLS.
func BuildAt(ctx context.Context, o Options, addr string) (Build, error) {
	o.complete()
	remote, err := o.identify(ctx, addr)
	switch {
	case err == nil && remote.Cluster == o.Cluster:
		return remote.Build, nil
	case errors.Is(err, protocol.Unauthenticated):
		return Build{}, err
	// Nodes that start together listen before they accept, so silence is no sign of a running one.
	case err == nil, errors.Is(err, errNotJoined), errors.Is(err, context.DeadlineExceeded):
		return Build{}, ErrNoMember
	case o.answersHello(ctx, addr):
		return Build{}, err
	}
	return Build{}, ErrNoMember
}

// answersHello reports whether a node that may belong to o.Cluster answers a plaintext HELLO, if only to demand TLS. A
// failed handshake does not tell that: a node without TLS hangs up on a dialer with TLS, as does a proxy without a node.
func (o Options) answersHello(ctx context.Context, addr string) bool {
	o.TLS, o.TLSOptional = nil, false
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	cluster, _, err := Claimed(ctx, o, addr)
	return err == nil && cluster == o.Cluster || errors.Is(err, protocol.Denied)
}

// hangUp closes a connection without waiting to write a TLS alert.
func hangUp(nc net.Conn) {
	if heard, ok := nc.(heardConn); ok {
		nc = heard.Conn
	}
	_ = tlsio.HangUp(nc) // nothing that was written has to arrive
}
