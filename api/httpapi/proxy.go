package httpapi

import (
	"net/netip"
	"strings"
	"time"
)

// proxyWait is below the 60 s for which nginx waits for a response by default.
const proxyWait = 50 * time.Second

// waitTime returns how long a long poll waits. nginx gives up on a response after 60 s by default, so the wait is
// shortened behind it. It is recognized by another of its defaults: it forwards requests as HTTP/1.0.
func (x *exchange) waitTime(asked duration) time.Duration {
	if !x.r.ProtoAtLeast(1, 1) && x.r.Header.Get("X-Forwarded-For") != "" {
		return min(time.Duration(asked), proxyWait)
	}
	return time.Duration(asked)
}

// forwardedFor is the last entry of X-Forwarded-For, which the nearest proxy added if there is one. It is not trusted.
func (x *exchange) forwardedFor() string {
	lines := x.r.Header["X-Forwarded-For"]
	if len(lines) == 0 {
		return ""
	}
	last := lines[len(lines)-1]
	return strings.TrimSpace(last[strings.LastIndexByte(last, ',')+1:])
}

// viaProxy reports whether the request has come through a proxy. A client that only claims so can only lose rights.
func (x *exchange) viaProxy() bool {
	h := x.r.Header
	return h["X-Forwarded-For"] != nil || h["Forwarded"] != nil || h["X-Real-Ip"] != nil
}

// clientHost returns the address for the rules that have a host. It is invalid if that is unknown.
func (x *exchange) clientHost() netip.Addr {
	if x.viaProxy() {
		return netip.Addr{}
	}
	return x.peer.addr.Addr()
}
