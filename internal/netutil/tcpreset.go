package netutil

import "net"

// This file abandons a connection together with what it has not delivered.
//
// After a normal close, the system keeps sending what was written. When a cut link returns, those requests arrive
// after newer ones that took another route.

// ResetOnClose makes the close of a connection discard its unsent bytes. It looks through TLS, and does nothing for a
// connection that is not TCP.
func ResetOnClose(nc net.Conn) {
	switch nc := nc.(type) {
	case interface{ SetLinger(seconds int) error }:
		_ = nc.SetLinger(0) // fails only if the connection has ended
	case interface{ NetConn() net.Conn }:
		ResetOnClose(nc.NetConn())
	}
}
