package server

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/broker/server/socket"
)

// findHost returns the client's address for access rules that name hosts. The result is invalid if the peer is a proxy
// or a gateway that has not passed on its client's address. name is from HELLO, and need not be trusted: a client that
// claims to be a gateway can only lose rights.
func (c *conn) findHost(name string) netip.Addr {
	if local, ok := c.sock.Net().(*inproc.Conn); ok {
		return local.Origin.Host()
	}
	client, peer := *c.remoteAddr.Load(), *socket.AddrOf(c.sock.Net())
	namedByProxy := client != peer
	isProxy := slices.ContainsFunc(c.server.options.Proxies, func(p netip.Prefix) bool { return p.Contains(peer.Addr().WithZone("")) })
	if !namedByProxy && (isProxy || strings.HasPrefix(name, gatewayClient)) {
		return netip.Addr{}
	}
	return client.Addr()
}

// host returns the client's address as the access rules see it (see findHost), which forwarded requests carry to other
// nodes. It is invalid with auth = off.
func (c *conn) host() netip.Addr {
	if c.gate == nil {
		return netip.Addr{}
	}
	return c.gate.Host()
}
