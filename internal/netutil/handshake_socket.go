package netutil

import (
	"net"
	"syscall"
)

// socketOf looks through wrappers that have NetConn. It returns nil for a connection in memory.
func socketOf(conn net.Conn) syscall.Conn {
	switch conn := conn.(type) {
	case syscall.Conn:
		return conn
	case interface{ NetConn() net.Conn }:
		return socketOf(conn.NetConn())
	}
	return nil
}

// hungUp reports whether a socket is closed, or at the end of its input. It does not wait. The queue uses it to spend
// no handshake on a client that has already given up.
func hungUp(conn net.Conn) bool {
	socket := socketOf(conn)
	if socket == nil {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}
	ended := false
	err = raw.Control(func(fd uintptr) { ended = inputEnded(fd) })
	return ended || err != nil
}
