package wire

import (
	"errors"
	"net"
	"syscall"
)

// widenWindow lets the kernel buffer up to bytes of unread data for a TCP connection. The kernel grants at most half
// of the maximum of net.ipv4.tcp_rmem, and allocates memory only for received data.
//
// Linux autotunes the window to the amount that is read in one round trip. With a nearby broker that is far less than
// the credit, so the broker stalls whenever the reader does. SO_RCVBUF would disable autotuning, and most hosts cap it
// at 208 KiB. Setting a larger SO_RCVLOWAT grows the buffer permanently (tcp_set_rcvlowat, since Linux 4.18), so the
// mark is set and then reset.
//
// Errors: the connection is closed, or the mark could not be reset. The connection is unusable in both cases.
func widenWindow(nc net.Conn, bytes int) error {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var resetErr error
	err = raw.Control(func(fd uintptr) {
		if syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, bytes) == nil { // a failure only costs speed
			resetErr = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVLOWAT, 1)
		}
	})
	return errors.Join(err, resetErr)
}
