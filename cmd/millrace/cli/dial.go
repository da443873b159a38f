package cli

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"

	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// Dial connects to the broker without a client, for commands that speak the protocol directly. It uses TLS if the
// flags ask for it.
//
// Errors: those of the flags' files, of the network, of the handshake.
func (c *Call) Dial(ctx context.Context) (net.Conn, error) {
	conn, err := netutil.Dial(ctx, c.Addr, c.dial)
	if err != nil {
		return nil, &netutil.ConnectError{Addr: c.Addr, Err: err}
	}
	return conn, nil
}

// dial opens a connection to addr, with TLS if any of the TLS settings is given.
func (c *Call) dial(ctx context.Context, addr string) (net.Conn, error) {
	l, dial := &c.login, c.Dialer
	if dial == nil {
		dial = netutil.Dialer{}.DialContext
	}
	if l.ca == "" && l.cert == "" && l.key == "" {
		return dial(ctx, "tcp", addr)
	}
	cfg, err := l.tls()
	if err != nil {
		return nil, err
	}
	if cfg.ServerName, _, err = net.SplitHostPort(addr); err != nil {
		return nil, err
	}
	conn, err := dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	encrypted := tls.Client(conn, cfg)
	if err := encrypted.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return encrypted, nil
}

// maxSecret bounds the file of a password or token, bytes.
const maxSecret = 64 << 10

// readSecret returns the contents of the token file, or else of the user's password file; nil without either.
func (c *Call) readSecret() ([]byte, error) {
	name := c.login.token
	if name == "" && c.login.user != "" {
		name = c.login.password
	}
	if name == "" {
		return nil, nil
	}
	info, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxSecret {
		return nil, fmt.Errorf("%s has %d bytes, at most %d", name, info.Size(), maxSecret)
	}
	return textfile.ReadFile(name, maxSecret)
}
