package netutil

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
)

// maxSocketPath is the longest path that fits the address of a Unix socket.
const maxSocketPath = 107

// ListenAdminSocket creates the admin socket in dir, for its owner only. It replaces one that a crash has left, so the
// caller must have locked dir. Closing the listener does not remove the socket.
func ListenAdminSocket(dir string) (*net.UnixListener, error) {
	if err := os.Remove(filepath.Join(dir, AdminSocket)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	path, release, err := socketPath(dir)
	if err != nil {
		return nil, err
	}
	defer release()
	// Linux gives the file the mode that the socket has before bind, so there is no moment at which others can connect.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return control(raw, func(fd int) error { return syscall.Fchmod(fd, 0o600) })
	}}
	l, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}
	listener := l.(*net.UnixListener)
	listener.SetUnlinkOnClose(false) // path is only valid until release
	return listener, nil
}

// DialAdminSocket connects to the admin socket in dir.
func DialAdminSocket(ctx context.Context, dir string) (net.Conn, error) {
	path, release, err := socketPath(dir)
	if err != nil {
		return nil, err
	}
	defer release()
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

// socketPath returns an address for the admin socket in dir, which is valid until release. If the path is too long, the
// address goes through a descriptor of the directory.
func socketPath(dir string) (path string, release func(), err error) {
	// A relative path could begin with @, which would name an abstract socket. Those have no permissions.
	if path, err = filepath.Abs(filepath.Join(dir, AdminSocket)); err != nil || len(path) <= maxSocketPath {
		return path, func() {}, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return "", nil, err
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", f.Fd(), AdminSocket), func() { f.Close() }, nil
}

// PeerProcess returns the process that has connected, as the kernel reports it.
func PeerProcess(conn *net.UnixConn) (p Process, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return p, err
	}
	err = control(raw, func(fd int) error {
		peer, err := syscall.GetsockoptUcred(fd, syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		if err == nil {
			p = Process{UID: int(peer.Uid), PID: int(peer.Pid)}
		}
		return err
	})
	return p, err
}

// control calls f with a socket's descriptor.
func control(raw syscall.RawConn, f func(fd int) error) error {
	var failed error
	err := raw.Control(func(fd uintptr) { failed = f(int(fd)) })
	return errors.Join(err, failed)
}
