package wire

import (
	"errors"
	"net"
	"syscall"
)

// widenWindow lets the kernel take so many bytes for a TCP connection before they are read; it grants half of the
// largest net.ipv4.tcp_rmem at most, and takes memory only for what has come.
//
// By itself Linux grows a window to what is read in one round trip. From a broker nearby that is far less than
// a credit, and the broker stands still whenever the reader does (docs/decisions/0035). SO_RCVBUF would end that
// growth, and most hosts cap it at 208 KiB. A low-water mark that does not fit makes room and leaves it, so one is set
// and taken back (tcp_set_rcvlowat, since Linux 4.18).
//
// Errors: the connection is closed, or the mark stayed; it is of no use then.
func widenWindow(nc net.Conn, bytes int) error {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var stayed error
	err = raw.Control(func(fd uintptr) {
		if syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, bytes) == nil { // else it is only slower
			stayed = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 1)
		}
	})
	return errors.Join(err, stayed)
}
