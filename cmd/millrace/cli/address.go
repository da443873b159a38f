package cli

import (
	"net"
	"net/netip"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// WithDefaultPort adds the broker's default port to a host name or IP address that has no port. Anything else is
// returned unchanged for the dialer to accept or refuse. That includes a bare number, which is probably a port, and
// ::1:7654, which could be an IPv6 address with or without a port. Each address of a comma-separated list is
// completed for itself.
func WithDefaultPort(addr string) string {
	addrs := netutil.SplitAddrs(addr)
	for i := range addrs {
		addrs[i] = withDefaultPort(addrs[i])
	}
	return strings.Join(addrs, ",")
}

// withDefaultPort adds the default port to one address that has none. It leaves a bare number or a path alone, and also
// an IPv6 address whose last part could be a port.
func withDefaultPort(addr string) string {
	port := client.DefaultAddr[strings.LastIndexByte(client.DefaultAddr, ':'):]
	colon := strings.LastIndexByte(addr, ':')
	switch {
	case isDigits(addr) || strings.Contains(addr, "/"):
		return addr
	case colon < 0, addr[0] == '[' && addr[len(addr)-1] == ']':
		// The address is a host name, an IPv4 address or a bracketed IPv6 address, without a port.
		return addr + port
	case isIP(addr) && !(isIP(addr[:colon]) && isDigits(addr[colon+1:])):
		// The address is a bare IPv6 address, which cannot also be read as an address followed by a port.
		return net.JoinHostPort(addr, port[1:])
	}
	return addr
}

func isDigits(text string) bool { return strings.Trim(text, "0123456789") == "" }

func isIP(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil
}
