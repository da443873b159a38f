package netutil

import "net/netip"

// The code in host*.go groups the IP addresses that count as one client.

// HostOf returns an IPv4 address, or the first 64 bits of an IPv6 address, which usually belong to one host.
func HostOf(addr netip.Addr) netip.Addr {
	addr = addr.Unmap().WithZone("")
	if !addr.Is6() {
		return addr
	}
	return netip.PrefixFrom(addr, 64).Masked().Addr()
}
