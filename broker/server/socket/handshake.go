package socket

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// AddrOf returns the peer's address, which is invalid if it has none.
func AddrOf(nc net.Conn) *netip.AddrPort {
	var from netip.AddrPort
	if tcp, ok := nc.RemoteAddr().(*net.TCPAddr); ok {
		from = tcp.AddrPort()
		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
	}
	return &from
}

// ProxiedFrom reads the header of a listed proxy and returns the client's address, which is invalid for the proxy's
// own connections. Nothing is read from other peers.
//
// Errors: those of ReadProxy.
func ProxiedFrom(nc net.Conn, peer netip.Addr, listed []netip.Prefix) (netip.AddrPort, error) {
	for _, p := range listed {
		if p.Contains(peer.WithZone("")) { // no prefix contains an address with a zone
			return ReadProxy(nc)
		}
	}
	return netip.AddrPort{}, nil
}

// tlsConn is a *tls.Conn or a *TLSConn.
type tlsConn interface {
	HandshakeContext(context.Context) error
}

// ShakeHands performs the TLS handshake within the given time. Without TLS it does nothing.
func ShakeHands(ctx context.Context, nc net.Conn, most time.Duration) error {
	encrypted, ok := nc.(tlsConn)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	return encrypted.HandshakeContext(ctx)
}
