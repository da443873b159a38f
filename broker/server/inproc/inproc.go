// Package inproc connects a client to the server inside one process. The server treats such a connection like any
// other, so rights, quotas, audit and cluster forwarding apply, but it skips TLS and the PROXY header.
package inproc

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
)

// Origin describes the remote client for which a connection is made.
type Origin struct {
	Operator bool // it is admitted although the memory for clients is full

	Addr        netip.AddrPort    // for the audit log and the throttle of failed logins
	Certificate certs.Certificate // with which the client logs in; zero = none

	// Relayed means that Addr belongs to a proxy or gateway, so that rules with a host must not rely on it.
	Relayed bool

	// Gateway means that the server limits, throttles and sheds the connection like one from the network, and that it
	// must log in with AUTH. Only Addr applies then. The HTTP API leaves it unset, because it does all that itself.
	Gateway bool

	// Identity is set by the server when the connection authenticates. If it is set beforehand, the connection
	// starts as that identity and needs no AUTH.
	Identity atomic.Pointer[gate.Identity]

	// GiveUp, if it is set, is called with a refusal that the caller should not retry on this node.
	GiveUp func(refusal error)
}

// Host returns the client's address for the rules that have a host. It is invalid if that is unknown.
func (o *Origin) Host() netip.Addr {
	if o.Relayed {
		return netip.Addr{}
	}
	return o.Addr.Addr()
}

// Conn is the server's end of a connection.
type Conn struct {
	*Pipe
	Origin *Origin
}

// RemoteAddr is the address of the remote client.
func (c *Conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.Origin.Addr) }

// Host is what a server tells its in-process clients directly, because no request does so cheaply. It applies no rights.
type Host interface {
	Refresh(ctx context.Context) (current bool) // catches up with the cluster's topics, users and rules, if it can
	TopicNames() []string                       // sorted; the list is shared and must not be changed
	HasOutage(topic string) bool                // whether a partition is unavailable
	HasSubscriptions(topic string) bool
	Topic(name string) clusterapi.LocalTopic // does not wait
	Ends(topic string) []uint64              // see broker.Broker.Ends
	// ConfirmFilter and FilterHeader are those of broker.Broker. They check no rights.
	ConfirmFilter(ctx context.Context, topic, queue string) error
	FilterHeader(topic, queue string) string
	// NoteRefusal counts messages that never reached the server, for the diagnosis of the topic's queues.
	NoteRefusal(topic string, messages uint64, why *protocol.Error)
	// NoteRefusedSettlement records the code and the setting of an error, for the diagnosis of a queue.
	NoteRefusedSettlement(topic, queue string, why *protocol.Error)
}

// Listener hands the connections that Dial makes to a server.
type Listener struct {
	conns  chan net.Conn
	closed chan struct{}
	close  sync.Once

	host     Host
	attached chan struct{} // closed when host is set
}

// Listen returns an open listener.
func Listen() *Listener {
	return &Listener{conns: make(chan net.Conn), closed: make(chan struct{}), attached: make(chan struct{})}
}

func stopping() error {
	return &protocol.Error{Code: protocol.ShuttingDown, Detail: "the broker is stopping"}
}

// Attach gives the listener's clients direct access to the server, through Host. The server that accepts from the
// listener calls it once.
func (l *Listener) Attach(h Host) {
	l.host = h
	close(l.attached)
}

// Host returns the server's Host, and waits until the server has called Attach. It fails with SHUTTING_DOWN once the
// listener is closed.
func (l *Listener) Host(ctx context.Context) (Host, error) {
	select {
	case <-l.attached:
		return l.host, nil
	case <-l.closed:
		return nil, stopping()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Dial connects on behalf of a remote client. It fails with SHUTTING_DOWN once the listener is closed.
func (l *Listener) Dial(ctx context.Context, from *Origin) (net.Conn, error) {
	near, far := newPipe()
	var err error
	select {
	case l.conns <- &Conn{Pipe: far, Origin: from}:
		return near, nil
	case <-l.closed:
		err = stopping()
	case <-ctx.Done():
		err = ctx.Err()
	}
	return nil, errors.Join(err, near.Close(), far.Close())
}

// Accept returns the next connection, which is a *Conn.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close ends Accept and Dial. Open connections stay.
func (l *Listener) Close() error {
	l.close.Do(func() { close(l.closed) })
	return nil
}

// Addr is a placeholder: the listener has no network address.
func (l *Listener) Addr() net.Addr { return &net.UnixAddr{Net: "inproc"} }
