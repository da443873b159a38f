//go:build !linux

package poll

import "net"

// Accept is l.Accept: on this platform a TCP connection is not a Source.
func Accept(l net.Listener) (net.Conn, error) { return l.Accept() }
