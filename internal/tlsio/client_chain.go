package tlsio

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"sync"
)

// verifiedClient is what a server has learned about its client during the handshake.
type verifiedClient struct {
	chain  []*x509.Certificate
	proved func() // runs once
}

// SetClientChain is called during a server's handshake, with the client's certificate followed by all of its
// authorities. The client has not proved its key by then, and crypto/tls has no callback for that moment. So
// Established calls proved.
func (t *transport) SetClientChain(chain []*x509.Certificate, proved func()) {
	t.client.Store(&verifiedClient{chain, sync.OnceFunc(proved)})
}

// Established must be called by a server after a handshake has succeeded. Further calls do nothing.
func Established(nc net.Conn) {
	if t := transportOf(nc); t != nil {
		if client := t.client.Load(); client != nil {
			client.proved()
		}
	}
}

// ClientChain returns the chain of SetClientChain, or nil.
func ClientChain(nc *tls.Conn) []*x509.Certificate {
	if t := transportOf(nc); t != nil {
		if client := t.client.Load(); client != nil {
			return client.chain
		}
	}
	return nil
}
