package peer

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"

	"github.com/millrace-mq/millrace/internal/tlsio"
)

// A node with TLSOptional sends its HELLO in plaintext, and says in it that it has TLS. A node without TLS ignores that.
// A node with TLS answers only that it has TLS too, and the dialer connects again with TLS. So a failed TLS handshake
// never leads to plaintext, and a node without TLS never sees one.

// errUseTLS ends a plaintext handshake between two nodes that both have TLS. It is not a refusal.
var errUseTLS = errors.New("the node asks for TLS")

// tlsHandshakeRecord is the first byte of a TLS connection. No frame begins with it.
const tlsHandshakeRecord = 0x16

// negotiate decides whether a connection uses TLS, and calls attempt with that choice. A node for which TLS is optional
// first tries plaintext, because the other node may have no TLS. If the other node answers that it has TLS too, attempt
// is called again with encryption.
func (o *Options) negotiate(attempt func(encrypt bool) error) error {
	hasTLS := o.TLS != nil
	err := attempt(hasTLS && !o.TLSOptional)
	if hasTLS && errors.Is(err, errUseTLS) {
		return attempt(true)
	}
	return err
}

// parseReply decodes the response to HELLO. It returns errUseTLS if the other node only asks this one to connect again
// with TLS.
func parseReply(reply []byte) (remote hello, err error) {
	if err := json.Unmarshal(reply, &remote); err != nil {
		return remote, err
	}
	if remote.UseTLS {
		return remote, errUseTLS
	}
	return remote, nil
}

// authenticate runs the accepting side of the TLS handshake, if there is one, and of the handshake between nodes. A
// node with TLS looks at the first byte to tell whether the dialer uses it. It returns the connection to use from then
// on, also with an error, so that the caller can close it.
func (n *Net) authenticate(ctx context.Context, socket net.Conn) (net.Conn, hello, error) {
	if n.serverTLS == nil {
		remote, err := n.admit(ctx, socket, false)
		return socket, remote, err
	}
	first := make([]byte, 1)
	if _, err := io.ReadFull(socket, first); err != nil {
		return socket, hello{}, err
	}
	if first[0] != tlsHandshakeRecord {
		remote, err := n.admit(ctx, &peekedConn{Conn: socket, unread: first}, true)
		return socket, remote, err // sendfile needs the socket itself
	}
	encrypted := tlsio.ServerAfter(first, socket, n.serverTLS, n.options.buffers)
	if err := encrypted.HandshakeContext(ctx); err != nil {
		return encrypted, hello{}, err
	}
	remote, err := n.admit(ctx, encrypted, false)
	return encrypted, remote, err
}

// peekedConn first returns what was already read from its connection.
type peekedConn struct {
	net.Conn
	unread []byte
}

func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}
