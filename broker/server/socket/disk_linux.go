package socket

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// writeFromDisk calls f whenever the socket is writable, until f returns true. f reads a file, and so may never return
// if the disk hangs. onDisk is therefore set meanwhile, which tells Close not to wait for it.
func (s *Socket) writeFromDisk(f func(fd uintptr) bool) error {
	s.onDisk.Store(true) // first: either Close sees it, or this sees closed
	defer s.onDisk.Store(false)
	if s.closed.Load() {
		return net.ErrClosed
	}
	if polled, ok := s.raw.(interface {
		WriteUnlocked(func(fd uintptr) bool) error
	}); ok {
		return polled.WriteUnlocked(f)
	}
	return s.raw.Write(f)
}

// shutDown ends the connection for the peer while its descriptor is still in use.
func (s *Socket) shutDown() error {
	var failed error
	err := s.raw.Control(func(fd uintptr) { failed = unix.Shutdown(int(fd), unix.SHUT_WR) })
	return errors.Join(err, failed)
}

// sendfile makes one sendfile call for the rest of the file range, and advances filePos. The call is timed, so that a
// slow or failing disk shows in the broker's health. Only EIO is blamed on the disk.
func (s *Socket) sendfile(fd uintptr) (int, error) {
	timer := diskwatch.Begin(s.file, diskwatch.Sendfile, s.filePos, s.fileLeft)
	n, err := unix.Sendfile(int(fd), s.fd, &s.filePos, int(s.fileLeft))
	if err == unix.EIO {
		return n, timer.End(err)
	}
	_ = timer.End(nil) // any other error may be the socket's
	return n, err
}

// pread reads the next bytes of the file range into b, without advancing filePos. The read is timed, so that a slow or
// failing disk shows in the broker's health.
func (s *Socket) pread(b []byte) (int, error) {
	timer := diskwatch.Begin(s.file, diskwatch.Read, s.filePos, int64(len(b)))
	for {
		if n, err := unix.Pread(s.fd, b, s.filePos); err != unix.EINTR {
			return n, timer.End(err)
		}
	}
}
