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

// HostRange parses an IP address or a CIDR range. For other text it returns the invalid prefix, which contains no address.
// Clients' addresses are compared without a zone and unmapped, so a zone or an IPv4-mapped range is invalid too.
func HostRange(text string) netip.Prefix {
	if addr, err := netip.ParseAddr(text); err == nil && addr.Zone() == "" && !addr.Is4In6() {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	if prefix, err := netip.ParsePrefix(text); err == nil && !prefix.Addr().Is4In6() {
		return prefix.Masked()
	}
	return netip.Prefix{}
}
