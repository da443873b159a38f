package upstream

import (
	"context"
	"net"
	"net/netip"

	"github.com/millrace-mq/millrace/broker/server/inproc"
)

// localAddr stands for the node of Config.Local. It has a port because the Go client requires one.
const localAddr = "in-process:7654"

func (b *Broker) isLocal(addr string) bool { return b.config.Local != nil && addr == localAddr }

// dial opens a connection to the node at addr, without TLS, and tells the node which client it is for: directly if the
// node is in this process, and otherwise in a PROXY header if that is configured. client is invalid for the gateway's
// own connections and for those that several clients share. A node in this process sees those as relayed from loopback.
func (b *Broker) dial(ctx context.Context, addr string, client netip.AddrPort) (net.Conn, error) {
	if b.isLocal(addr) {
		origin := &inproc.Origin{Addr: client, Gateway: true, Relayed: !client.IsValid()}
		if origin.Relayed {
			origin.Addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 0)
		}
		return b.config.Local(ctx, origin)
	}
	c, err := b.config.Dial(ctx, "tcp", addr)
	if err != nil || !b.config.Proxy {
		return c, err
	}
	if _, err := c.Write(proxyHeader(client)); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}
