package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Accept is l.Accept, but returns a TCP connection as a PollSource. Connections of other listeners stay as they are,
// because such a listener may keep them and expect that Close ends them.
func Accept(l net.Listener) (net.Conn, error) {
	plain, ok := l.(*net.TCPListener)
	if !ok {
		return l.Accept()
	}
	tcp, err := plain.AcceptTCP()
	if err != nil {
		return nil, err
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	c := &conn{Conn: tcp, file: tcp, raw: raw}
	if err := raw.Control(func(fd uintptr) { c.fd = int(fd) }); err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	return c, nil
}

// conn is a TCP connection that leaves Go's poller while it is in a Set. Otherwise every packet would also wake an idle
// thread of the runtime. Go releases a descriptor only by closing it, so conn continues on a duplicate. The first call
// that has to wait attaches that to Go's poller again.
//
// Deadlines and keepalive can be set only before it is first added to a Set.
type conn struct {
	net.Conn // as accepted

	mu      sync.Mutex         // held across system calls that do not wait for the peer
	file    io.ReadWriteCloser // nil while detached
	raw     syscall.RawConn    // of file
	fd      int                // the descriptor; valid until closed is set
	waiting int                // calls that use file without mu
	closed  bool
	onClose func()
	watcher *epollWaiter // nil = the socket is in no Set
}

var errWriting = errors.New("poll: a write is in progress")

// detach takes the socket out of Go's poller, so that its input does not also wake a thread of the runtime while a Set
// watches it. Go gives up a descriptor only by closing it, so the connection continues on a duplicate. It fails while a
// call is blocked in Go's poller. mu is held.
func (c *conn) detach() error {
	switch {
	case c.closed:
		return net.ErrClosed
	case c.file == nil:
		return nil
	case c.waiting > 0:
		return errWriting
	}
	duplicate, err := unix.FcntlInt(uintptr(c.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	err = c.file.Close()
	c.file, c.raw, c.fd = nil, nil, duplicate
	return err
}

// attach prepares a call that may wait in Go's poller. Unless it fails, file and raw are fixed until done is called.
// The descriptor keeps its number, so a Set goes on watching it.
func (c *conn) attach() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	if c.file == nil {
		file := os.NewFile(uintptr(c.fd), "socket")
		raw, err := file.SyscallConn()
		if err != nil {
			return err
		}
		c.file, c.raw = file, raw
	}
	c.waiting++
	return nil
}

// done ends a blocking call that attach has prepared. If the connection was closed meanwhile, any error becomes
// net.ErrClosed, as callers expect of a net.Conn.
func (c *conn) done(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting--
	if err != nil && c.closed {
		return net.ErrClosed
	}
	return err
}

// tryDetached calls f with the descriptor if the socket is outside Go's poller, so that a write which need not wait can
// leave it there. It returns the result of f, or false if f was not called. f must not block.
func (c *conn) tryDetached(f func(fd uintptr) bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.file == nil && !c.closed && f(uintptr(c.fd))
}

// ReadNow implements PollSource.
func (c *conn) ReadNow(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	n, err := unix.Read(c.fd, p)
	switch {
	case err == unix.EAGAIN, err == unix.EINTR:
		return 0, nil
	case err != nil:
		return 0, err
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

// WriteNow writes as much of p as the socket accepts without waiting.
func (c *conn) WriteNow(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	n, err := unix.Write(c.fd, p)
	if err == unix.EAGAIN || err == unix.EINTR {
		return 0, nil
	}
	return max(n, 0), err
}

// Notify implements PollSource. The kernel signals all input, so ready is called only when the connection is closed, or at
// once if it already is.
func (c *conn) Notify(ready func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.onClose = ready
	if c.closed && ready != nil {
		ready()
	}
}

// Read blocks until there is input, for which it first hands the socket to Go's own poller.
func (c *conn) Read(p []byte) (int, error) {
	if err := c.attach(); err != nil {
		return 0, err
	}
	n, err := c.file.Read(p)
	return n, c.done(err)
}

// Write first tries to send everything without blocking, which leaves the socket where it is. Only if some is left does
// it hand the socket to Go's own poller and wait.
func (c *conn) Write(p []byte) (int, error) {
	sent := 0
	whole := c.tryDetached(func(fd uintptr) bool {
		n, _ := unix.Write(int(fd), p) // the write of the rest fails too
		sent = max(n, 0)
		return sent == len(p)
	})
	if whole {
		return sent, nil
	}
	if err := c.attach(); err != nil {
		return sent, err
	}
	n, err := c.file.Write(p[sent:])
	return sent + n, c.done(err)
}

// Close removes the connection from its poller and closes the socket, through its os.File if it has one by now.
func (c *conn) Close() error {
	c.mu.Lock()
	c.unwatch()
	again := c.closed
	c.closed = true // which fixes file and fd
	if c.onClose != nil {
		c.onClose()
	}
	c.mu.Unlock()
	switch {
	case again:
		return net.ErrClosed
	case c.file == nil:
		return unix.Close(c.fd)
	}
	return c.file.Close()
}

// unwatch takes the socket out of its epoll set; mu is held. Closing does that only if no duplicate of the descriptor
// is open, and a child process has one between fork and exec.
func (c *conn) unwatch() {
	if c.watcher != nil {
		_ = unix.EpollCtl(c.watcher.inner, unix.EPOLL_CTL_DEL, c.fd, nil) // fails only if the socket is not in the set
		c.watcher = nil
	}
}

// control makes a system call that does not wait.
func (c *conn) control(call func(fd int) error) error {
	var failed error
	err := rawConn{c}.Control(func(fd uintptr) { failed = call(int(fd)) })
	return errors.Join(err, failed)
}

// CloseWrite is that of net.TCPConn.
func (c *conn) CloseWrite() error {
	return c.control(func(fd int) error { return unix.Shutdown(fd, unix.SHUT_WR) })
}

// SetLinger is that of net.TCPConn, for seconds from 0.
func (c *conn) SetLinger(seconds int) error {
	return c.control(func(fd int) error {
		return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1, Linger: int32(seconds)})
	})
}

// SetKeepAliveConfig is that of net.TCPConn.
func (c *conn) SetKeepAliveConfig(config net.KeepAliveConfig) error {
	return c.Conn.(*net.TCPConn).SetKeepAliveConfig(config)
}

// SyscallConn returns a RawConn that stays valid when the descriptor changes.
func (c *conn) SyscallConn() (syscall.RawConn, error) { return rawConn{c}, nil }

type rawConn struct{ c *conn }

// Control implements syscall.RawConn. It goes through Go's own RawConn while the socket is in Go's poller, and
// otherwise calls f directly, with mu held so that the descriptor stays valid.
func (r rawConn) Control(f func(fd uintptr)) error {
	c := r.c
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return net.ErrClosed
	case c.file != nil:
		return c.raw.Control(f)
	}
	f(uintptr(c.fd))
	return nil
}

// Read implements syscall.RawConn. It may have to wait for input, so it first hands the socket back to Go's poller.
func (r rawConn) Read(f func(fd uintptr) bool) error {
	if err := r.c.attach(); err != nil {
		return err
	}
	return r.c.done(r.c.raw.Read(f))
}

// Write implements syscall.RawConn. It first tries f without involving Go's poller, and hands the socket back to that
// only if f has to wait.
func (r rawConn) Write(f func(fd uintptr) bool) error {
	if r.c.tryDetached(f) {
		return nil
	}
	return r.WriteUnlocked(f)
}

// WriteUnlocked is Write for an f that may block, and therefore must not run under mu.
func (r rawConn) WriteUnlocked(f func(fd uintptr) bool) error {
	if err := r.c.attach(); err != nil {
		return err
	}
	return r.c.done(r.c.raw.Write(f))
}
