//go:build !linux

package socket

import "net"

// Accept is l.Accept: on this platform a TCP connection is not a PollSource.
func Accept(l net.Listener) (net.Conn, error) { return l.Accept() }
