package wire

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// Credentials configure authentication and encryption. Password and Token are called for each connection, so that
// changes take effect.
type Credentials struct {
	TLS      *tls.Config            // nil = plaintext
	User     string                 // with Password
	Password func() (string, error) // nil = none
	Token    func() (string, error) // nil = none; takes precedence over Password
}

// encrypt starts TLS over nc if it is configured. After an error nc is closed.
func (p *Peer) encrypt(ctx context.Context, nc net.Conn, addr string) (net.Conn, error) {
	if p.TLS == nil {
		return nc, nil
	}
	cfg := p.TLS
	if cfg.ServerName == "" && !cfg.InsecureSkipVerify {
		cfg = cfg.Clone()
		cfg.ServerName = addr
		if host, _, err := net.SplitHostPort(addr); err == nil {
			cfg.ServerName = host
		}
	}
	encrypted := tls.Client(nc, cfg)
	if err := encrypted.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	return encrypted, nil
}

// overTCP reports whether nc is a TCP connection, for which the kernel buffers writes even if the peer does not
// read.
func overTCP(nc net.Conn) bool {
	if encrypted, ok := nc.(*tls.Conn); ok {
		nc = encrypted.NetConn()
	}
	_, ok := nc.(*net.TCPConn)
	return ok
}

// overheard reports whether traffic can be read in transit: it is unencrypted and leaves this machine. The
// application is responsible for transports other than TCP.
func overheard(nc net.Conn) bool {
	if _, ok := nc.(*tls.Conn); ok {
		return false
	}
	peer, ok := nc.RemoteAddr().(*net.TCPAddr)
	return ok && !peer.IP.IsLoopback()
}

// authenticate logs in to the broker.
//
// Errors: Unauthenticated if the client has no credentials or the broker rejects them; Denied if the broker cannot
// prove that it knows the password, or a token would be sent unencrypted over the network.
func (c *Conn) authenticate() error {
	cr := &c.peer.Credentials
	switch {
	case cr.Token != nil:
		return c.showToken(cr)
	case cr.Password != nil:
		return c.tryPasswords(cr)
	}
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the broker requires authentication, and the client has no password or token"}
}

func (c *Conn) showToken(cr *Credentials) error {
	if overheard(c.nc) {
		return &protocol.Error{Code: protocol.Denied, Detail: "a token cannot be sent over an unencrypted network connection", Hint: "use TLS, or a password"}
	}
	token, err := cr.Token()
	if err == nil {
		err = access.CheckToken(token)
	}
	if err != nil {
		return err
	}
	reply, err := c.authStep(access.MechanismToken, token)
	if err == nil && !reply.Done {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: "AUTH: the token exchange did not complete"}
	}
	return err
}

// tryPasswords authenticates with the password. One that starts with a byte order mark is tried with and without it,
// starting with the form that the broker last accepted.
func (c *Conn) tryPasswords(cr *Credentials) error {
	password, err := cr.Password()
	if err != nil {
		return err
	}
	plain, marked := strings.CutPrefix(password, "\ufeff")
	forms := []string{password, plain}
	switch {
	case !marked || len(password) > scram.MaxPassword:
		forms = forms[1:]
	case c.peer.withoutBOM.Load():
		slices.Reverse(forms)
	}
	for _, form := range forms {
		if err = c.provePassword(cr.User, form); err == nil {
			c.peer.withoutBOM.Store(form == plain)
		}
		if !errors.Is(err, protocol.Unauthenticated) {
			break
		}
	}
	return err
}

func (c *Conn) provePassword(user, password string) error {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return err
	}
	x, err := scram.NewClient(user, password, base64.StdEncoding.EncodeToString(nonce[:]))
	if err != nil {
		return err
	}
	reply, err := c.authStep(scram.Mechanism, x.First())
	if err != nil {
		return err
	}
	final, err := x.Final(reply.Data)
	if err != nil {
		return err
	}
	if reply, err = c.authStep(scram.Mechanism, final); err != nil {
		return err
	}
	if !reply.Done {
		return &protocol.Error{Code: protocol.BadFrame, Detail: "AUTH: the SCRAM exchange did not complete"}
	}
	return x.Verify(reply.Data)
}

func (c *Conn) authStep(mechanism, data string) (reply access.AuthReply, err error) {
	b, err := c.ask(protocol.OpAuth, (&access.Auth{Mechanism: mechanism, Data: data}).AppendTo(nil))
	if err == nil {
		err = reply.Decode(b)
	}
	return reply, err
}
