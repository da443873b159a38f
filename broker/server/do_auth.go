package server

import (
	"errors"
	"net/netip"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/authn"
)

// errUnconfirmedLogin replaces a refusal by a node that may have missed a new user, password or token. Clients take
// UNAUTHENTICATED as final.
var errUnconfirmedLogin = &protocol.Error{Code: protocol.NoQuorum,
	Detail: "this node does not know these credentials, and cannot ask the cluster whether they are new",
	Hint:   "check them, and try again or use another node"}

// doAuth serves AUTH, one step of a login; a password takes two. After the last step, the connection may make other
// requests. If this cluster node could not refresh its list of users, wrong credentials may simply be new, so the
// client gets an error that it can retry.
func doAuth(c *conn, r *request) (message, error) {
	switch {
	case c.gate == nil:
		return nil, &protocol.Error{Code: protocol.Unsupported, Detail: "AUTH: this broker does not use authentication (auth = off)"}
	case !c.helloDone:
		return nil, &protocol.Error{Code: protocol.Unauthenticated, Detail: "AUTH before HELLO"}
	case c.established.Load():
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "AUTH on a connection that is already authenticated as user " + c.gate.User()}
	}
	reply, wait, err := c.gate.Authenticate(r.args)
	r.retryAfter = wait
	if errors.Is(err, protocol.Unauthenticated) && c.cluster != nil && c.cluster.staleLogin {
		return nil, errUnconfirmedLogin
	}
	if err != nil {
		return nil, err
	}
	if reply.Done {
		if err := c.confirmOperator(); err != nil {
			return nil, err
		}
		c.server.noteTokens(c)
		c.markEstablished()
	}
	return &reply, nil
}

// markEstablished is called when the handshake, including any login, is complete. The connection now counts in the
// memory for clients, may use larger read buffers, and frees its slot in the queue of logins. For an HTTP client the
// identity is saved, so that its next connection need not log in again.
func (c *conn) markEstablished() {
	if o := c.origin(); o != nil && c.gate != nil {
		o.Identity.Store(c.gate.Identity())
	}
	c.server.counts.connBytes.Add(c.idleBytes())
	c.established.Store(true)
	c.in.Allow(c.server.maxRead)
	// A sender in this process has already asked the memory budget for its bytes, and asking again could deadlock.
	if c.InProcess() {
		c.in.Prepaid()
	}
	c.server.handshaking.Add(-1)
	c.login.Leave()
}

// authByTransport authenticates the peer by its client certificate, or by the identity of an in-process connection. It
// returns false if the peer still has to send AUTH. name is from HELLO.
//
// A gateway's certificate is never a login. Otherwise creating a user with its name would stop the gateway.
func (c *conn) authByTransport(name string) (bool, error) {
	if o := c.origin(); o != nil {
		if i := o.Identity.Load(); i != nil {
			return true, c.gate.Resume(i)
		}
	}
	if strings.HasPrefix(name, gatewayClient) {
		return false, nil
	}
	if c.features&authn.FeatureCredentials != 0 && c.gate.CertificateMayYield() {
		return false, nil
	}
	known, err := c.gate.ByClientCertificate()
	if known && err == nil {
		err = c.confirmOperator()
	}
	return known, err
}

// TopicOf returns the topic of an open handle, so that a request that names only the handle can be authorized.
func (c *conn) TopicOf(handle uint32) (string, error) {
	h, err := c.lookupHandle(&request{handle: handle})
	if err != nil {
		return "", err
	}
	return h.topic().Name(), nil
}

// Exists reports whether there is a topic of that name.
func (c *conn) Exists(topic string) bool { return c.server.service.TopicExists(topic) }

// Subscribed reports whether a topic has a queue of that name. Authorization asks, because subscribing to a missing
// queue creates it, and needs further rights.
func (c *conn) Subscribed(topic, subscription string) bool {
	t, err := c.server.broker.Topic(topic)
	if err == nil {
		_, err = t.Subscription(&protocol.SubscriptionName{Name: subscription})
	}
	return err == nil
}

// From returns the client's address: the socket's peer, or the address in a listed proxy's header.
func (c *conn) From() (netip.Addr, string) {
	from := c.remoteAddr.Load()
	if from.IsValid() {
		return from.Addr(), from.String()
	}
	return netip.Addr{}, c.sock.Net().RemoteAddr().String()
}

// Clock is the broker's time, ns since 1970.
func (c *conn) Clock() int64 { return c.server.now() }
