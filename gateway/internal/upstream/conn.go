package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/authn"
	"github.com/millrace-mq/millrace/protocol/scram"
)

const (
	clientName = "millrace-gateway"
	maxAnswer  = 1 << 20 // bytes of a frame that Ask accepts
)

// errOldBroker keeps the gateway away from a broker that may take its certificate for the login of every client.
var errOldBroker = errors.New("the broker is too old for this gateway; upgrade the brokers first")

// ErrNoAuth means that Config.RequireAuth is set and the broker lets everyone in.
var ErrNoAuth = errors.New("other machines can reach the gateway, and the broker has no authentication: " +
	"set auth = on at the broker, listen on loopback, or give everyone full access with --insecure")

// Credentials are a token, or a user and a password. The zero value suits a broker without authentication.
type Credentials struct {
	Token    string // or USER:PASSWORD, which unlike a token may be used without TLS
	User     string
	Password string
	Keys     *scram.Cache // shared by the connections of one client; nil = each derives the key from the password

	Certificate   certs.Certificate // that the gateway has verified; zero = none
	ByCertificate bool              // the certificate names the user, and Token is the gateway's own
}

// Conn is a connection that has exchanged HELLO, with the features of a native.Session. It has read nothing ahead.
type Conn struct {
	net.Conn
	timeout         time.Duration
	hello           protocol.HelloReply
	clients         *clientmem.Budget
	reads           *atomic.Uint64 // traffic.reads; nil if this connection does not count
	sentCertificate bool           // ForwardCertificate has succeeded
}

// Read implements net.Conn. It also counts each read as a sign of life of the node, by which the gateway tells a node
// that is only slow to admit new connections from one that has failed (see traffic).
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && c.reads != nil {
		c.reads.Add(1)
	}
	return n, err
}

// Hello returns the broker's answer to HELLO.
func (c *Conn) Hello() protocol.HelloReply { return c.hello }

// Clients implements native.Counted.
func (c *Conn) Clients() *clientmem.Budget { return c.clients }

// Unwrap returns the connection below c.
func (c *Conn) Unwrap() net.Conn { return c.Conn }

// NeedsAuth reports whether the broker requires authentication.
func (c *Conn) NeedsAuth() bool { return c.hello.Features&protocol.FeatureAuth != 0 }

// Login authenticates. If the broker has no authentication, it sends nothing and accepts any credentials.
//
// Errors: Unauthenticated; Denied for a token that would cross the network unencrypted; those of Ask.
func (c *Conn) Login(ctx context.Context, as Credentials) error {
	return c.LoginThrough(func(op protocol.Opcode, args []byte) ([]byte, error) { return c.Ask(ctx, op, args) }, as)
}

// LoginThrough logs in on a connection that something else is already reading, so the requests are sent through x. It
// first forwards the client's certificate, if any. It then uses the token, or else the user and password, which may
// also be given as a token of the form USER:PASSWORD. A broker without authentication accepts any credentials.
func (c *Conn) LoginThrough(x authn.Exchange, as Credentials) error {
	if err := c.ForwardCertificate(x, as.Certificate); err != nil {
		return err
	}
	// A real token has no colon, so this is USER:PASSWORD. A user whose name has a colon needs a token.
	if user, password, ok := strings.Cut(as.Token, ":"); ok && !as.ByCertificate {
		as = Credentials{User: user, Password: password, Keys: as.Keys}
	}
	switch {
	case !c.NeedsAuth():
		return nil
	case as.Token != "":
		mechanism, message := access.MechanismToken, as.Token
		if as.ByCertificate {
			mechanism, message = access.MechanismCertificate, as.Token+" "+as.Certificate.CommonName
		}
		err := x.Bearer(c.Conn, mechanism, func() (string, error) { return message, nil })
		if errors.Is(err, protocol.Throttled) {
			// Only a wrong token is throttled, and its client should learn that instead of trying again.
			return &protocol.Error{Code: protocol.Unauthenticated, Detail: "invalid user, password or token"}
		}
		return err
	case as.User != "" && as.Password != "":
		return x.Password(as.User, as.Password, cmp.Or(as.Keys, new(scram.Cache)))
	}
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the broker requires authentication"}
}

// Ask sends a request without a key and returns the payload of its response. Nothing else may use the connection.
//
// Errors: the broker's refusal; ErrUnreachable if the connection failed or the node is draining.
func (c *Conn) Ask(ctx context.Context, op protocol.Opcode, args []byte) ([]byte, error) {
	status, payload, err := c.exchange(ctx, op, args)
	if err != nil {
		return nil, unreachable(err)
	}
	if status != protocol.OK {
		return nil, refusal(status, payload)
	}
	return payload, nil
}

// exchange writes a request and reads up to its response. It closes the connection if ctx ends first.
func (c *Conn) exchange(ctx context.Context, op protocol.Opcode, args []byte) (status protocol.Code, payload []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer func() {
		if !stop() {
			err = fmt.Errorf("no answer to %v: %w", op, ctx.Err())
		}
	}()
	var h protocol.Header
	h.PutRequest(op, 0, 0, 1, 0, 0, len(args))
	if _, err := c.Write(append(h[:], args...)); err != nil {
		return 0, nil, err
	}
	for {
		if payload, err = c.readFrame(&h); err != nil {
			return 0, nil, err
		}
		switch h.Magic() {
		case protocol.MagicResponse:
			return h.Status(), payload, nil
		case protocol.MagicGoAway:
			// GOAWAY has a payload only if it gives an error.
			if len(payload) == 0 {
				return 0, nil, errors.New("the node is draining")
			}
			return 0, nil, refusal(h.GoAwayStatus(), payload)
		}
	}
}

// readFrame reads the next frame from the broker, with its header into h, and returns its payload. It reads nothing
// ahead, so that a session can take over the connection afterwards. An unexpected kind of frame or a huge size usually
// means a wrong port or TLS setting, and the error says so.
func (c *Conn) readFrame(h *protocol.Header) ([]byte, error) {
	if _, err := io.ReadFull(c, h[:]); err != nil {
		return nil, err
	}
	magic := h.Magic()
	if magic != protocol.MagicResponse && magic != protocol.MagicGoAway && magic != protocol.MagicPing || h.FrameSize() > maxAnswer {
		return nil, errors.New("the answer is not of the millrace protocol; check the port and --tls-ca")
	}
	rest := make([]byte, h.FrameSize()-protocol.HeaderSize)
	_, err := io.ReadFull(c, rest)
	return rest[h.KeySize():], err
}

// refusal decodes the error that the broker has sent with a status other than OK. If the payload is malformed, it
// returns the error of the decoding instead.
func refusal(status protocol.Code, payload []byte) error {
	e := &protocol.Error{}
	if err := e.Decode(status, payload); err != nil {
		return err
	}
	return e
}

// encrypt replaces c's transport with a TLS connection to addr, and completes the handshake.
func (c *Conn) encrypt(ctx context.Context, configure func() (*tls.Config, error), addr string) error {
	config, err := configure()
	if err != nil {
		return err
	}
	if config.ServerName == "" {
		if config.ServerName, _, err = net.SplitHostPort(addr); err != nil {
			return err
		}
	}
	encrypted := tlsio.Client(c.Conn, config, c.clients)
	c.Conn = encrypted
	return explainAlert(encrypted.HandshakeContext(ctx))
}

// greet exchanges HELLO and keeps the broker's reply.
func (c *Conn) greet(ctx context.Context, version string) error {
	const features = protocol.FeatureCompress | protocol.FeatureLZ4 | protocol.FeatureKafka | protocol.FeatureKeyHash | protocol.FeatureUnfit |
		protocol.FeatureTaggedFields
	m := protocol.Hello{MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: features, Client: clientName, ClientVersion: version}
	status, payload, err := c.exchange(ctx, protocol.OpHello, m.AppendTo(nil))
	switch {
	case err != nil:
		return err
	case status != protocol.OK:
		return refusal(status, payload)
	}
	if err := c.hello.Decode(payload); err != nil {
		return err
	}
	if c.hello.Features&protocol.FeatureTaggedFields == 0 {
		return errOldBroker
	}
	return nil
}
