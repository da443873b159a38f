package tlstest

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/millrace-mq/millrace/internal/tlsio"
)

// DialTLS returns a dial function for a client of another project. That client then gathers its records and reads
// ahead, so that RequireLargeCalls can fail only because of the server.
func (l *Links) DialTLS(config *tls.Config) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		socket, err := l.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		encrypted := tlsio.Client(socket, config, nil)
		return gatheringConn{encrypted}, encrypted.HandshakeContext(ctx)
	}
}

type gatheringConn struct{ net.Conn }

func (c gatheringConn) Write(p []byte) (int, error) { return tlsio.Write(c.Conn, p) }
