package peer

import (
	"context"
	"crypto/tls"
	"net"
)

// openStream opens the connection for Net.Stream. With TLS, it resumes the TLS session of an earlier stream to that
// node, which saves both nodes a signature and its verification. If that fails, it makes a full handshake and keeps the
// new ticket. The certificates are still checked against the current authorities, and the secret is still proved.
func (k *nodeLink) openStream(ctx context.Context, s *session) (net.Conn, error) {
	o := k.net.options
	if resuming := s.streamTLS.Load(); resuming != nil {
		o.TLS = resuming
		nc, _, err := k.connectAs(ctx, o, s.route, forStream)
		if err == nil || ctx.Err() != nil {
			return nc, err
		}
		// A ticket holds the certificates of the first handshake, which may have been replaced since.
		s.streamTLS.CompareAndSwap(resuming, nil)
	}
	if o.TLS != nil {
		o.TLS = o.TLS.Clone()
		o.TLS.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	}
	nc, _, err := k.connectAs(ctx, o, s.route, forStream)
	if err == nil {
		s.streamTLS.Store(o.TLS)
	}
	return nc, err
}
