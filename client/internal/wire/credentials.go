package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/authn"
)

// Credentials configure authentication and encryption. The functions are called for each connection, so that
// changes take effect.
type Credentials struct {
	TLS      *tls.Config            // nil = plaintext
	User     string                 // with Password
	Password func() (string, error) // nil = none
	Token    func() (string, error) // nil = none; takes precedence over Password

	loadTLS func() (*tls.Config, error) // replaces TLS unless it is nil
}

// SetTLSLoader makes each connection call load in place of using c.TLS. It is no method, because those are public API.
func SetTLSLoader(c *Credentials, load func() (*tls.Config, error)) { c.loadTLS = load }

// encrypt starts TLS over nc. Unless the configuration names the server, the certificate is checked against the host in
// addr, which differs for each node. After an error nc is closed.
func (p *Peer) encrypt(ctx context.Context, nc net.Conn, addr string) (net.Conn, error) {
	cfg := p.TLS
	if p.loadTLS != nil {
		var err error
		if cfg, err = p.loadTLS(); err != nil {
			return nil, errors.Join(err, nc.Close())
		}
	}
	if cfg.ServerName == "" && !cfg.InsecureSkipVerify {
		cfg = cfg.Clone()
		cfg.ServerName = addr
		if host, _, err := net.SplitHostPort(addr); err == nil {
			cfg.ServerName = host
		}
	}
	encrypted := tlsio.Client(nc, cfg, nil)
	if err := encrypted.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(explainTLS(err), nc.Close())
	}
	return encrypted, nil
}

// overTCP reports whether nc is a TCP connection, for which the kernel buffers writes even if the peer does not
// read.
func overTCP(nc net.Conn) bool {
	_, ok := tlsio.Socket(nc).(*net.TCPConn)
	return ok
}

// authenticate logs in to the broker.
//
// Errors: Unauthenticated if the client has no credentials or the broker rejects them; Denied if the broker cannot
// prove that it knows the password, or a token would be sent unencrypted over the network.
func (c *Conn) authenticate() error {
	cr := &c.peer.Credentials
	switch {
	case cr.Token != nil:
		return authn.Exchange(c.ask).Token(c.nc, cr.checkedToken)
	case cr.Password != nil:
		password, err := cr.Password()
		if err != nil {
			return err
		}
		return authn.Exchange(c.ask).Password(cr.User, password, &c.peer.logins)
	}
	// A node that is cut off may not know the user of the client's certificate yet. It says so when it refuses a request.
	_, err := c.ask(protocol.OpStats, nil)
	if err != nil && !errors.Is(err, protocol.Unauthenticated) {
		return err
	}
	missing := &protocol.Error{Code: protocol.Unauthenticated, Detail: "the broker requires authentication, and the client has no password or token"}
	if refusal, ok := errors.AsType[*protocol.Error](err); ok {
		missing.Hint = refusal.Hint // why the client's certificate is no login
	}
	return missing
}

// checkedToken gets the current token from the application, and rejects a malformed one before it is sent.
func (cr *Credentials) checkedToken() (string, error) {
	token, err := cr.Token()
	if err != nil {
		return "", err
	}
	return token, access.CheckToken(token)
}
