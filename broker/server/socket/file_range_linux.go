package socket

import (
	"net"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// rawOf returns the socket of nc, or nil if it has none or nc changes the bytes, as TLS does.
func rawOf(nc net.Conn) syscall.RawConn {
	direct, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := direct.SyscallConn()
	if err != nil {
		return nil // the connection is closed, which the next write reports
	}
	return raw
}

// sendfile sends the range with sendfile until that fails, and returns the bytes that were sent.
func (r FileRange) sendfile(nc net.Conn) int64 {
	raw := rawOf(nc)
	if raw == nil {
		return 0
	}
	fd, ok := r.File.Fd()
	if !ok {
		return 0
	}
	s := Socket{clock: new(atomic.Int64), file: r.File, fd: int(fd), filePos: r.Pos, fileLeft: r.Size}
	_ = raw.Write(s.trySendfile) // SendTo meets the error again when it copies the rest
	return r.Size - s.fileLeft
}

// Cork makes the kernel send only full packets of what is written to nc, until uncork is called. Without it, each
// header between two ranges would be a packet of its own.
func Cork(nc net.Conn) (uncork func()) {
	raw := rawOf(nc)
	if raw == nil {
		return func() {}
	}
	set := func(on int) {
		option := func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_CORK, on) // fails only if it is not TCP
		}
		_ = raw.Control(option) // fails only if the connection has ended
	}
	set(1)
	return func() { set(0) }
}
