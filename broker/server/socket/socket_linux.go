package socket

import (
	"errors"
	"io"
	"log/slog"
	"net"

	"golang.org/x/sys/unix"
)

// tune sets the socket options and, for plaintext TCP, enables raw system calls. The callbacks are cached because a
// method value allocates.
func (s *Socket) tune(log func() *slog.Logger) {
	_, encrypted := s.net.(tlsConn)
	tcp, ok := s.Under().(tcpConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return // the connection is closed, which the first read reports
	}
	peer, ok := tcp.RemoteAddr().(*net.TCPAddr)
	if err := setOptions(raw, ok && peer.IP.IsLoopback()); err != nil {
		log().Debug("cannot set socket options; using the host's defaults", "error", err)
	}
	if encrypted {
		return
	}
	s.raw = raw
	s.readFunc, s.moreFunc, s.nowFunc, s.fileFunc = s.tryRead, s.tryMore, s.tryNow, s.trySendfile
}

// setBacklog limits the socket's unsent bytes. Bytes in flight do not count. It requires Direct.
func (s *Socket) setBacklog(bytes int) error {
	var refused error
	err := s.raw.Control(func(fd uintptr) {
		refused = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes)
	})
	return errors.Join(err, refused)
}

// writable reports whether a write would not block. The poll also makes the kernel signal when that changes.
func writable(fd uintptr) bool {
	for {
		if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 0); err != unix.EINTR {
			return n != 0
		}
	}
}

// setOptions gives a socket the narrow backlog.
//
// For a loopback peer it also selects reno congestion control. A default that paces (bbr) arms a timer for every burst,
// which on loopback costs as much as the copying (measured: a catch-up takes 26 to 35 ms of broker CPU per million
// messages with pacing, and 16 to 26 without).
func setOptions(raw interface{ Control(func(uintptr)) error }, local bool) error {
	var congestionErr, backlogErr error
	err := raw.Control(func(fd uintptr) {
		if local {
			congestionErr = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno")
		}
		backlogErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, narrowBacklog)
	})
	return errors.Join(err, congestionErr, backlogErr)
}

// Kernel returns the kernel's counters, or zeros for a closed socket.
func (s *Socket) Kernel() (k Kernel) {
	tcp, ok := s.Under().(tcpConn)
	if !ok {
		return k
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return k
	}
	err = raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			k = Kernel{In: info.Bytes_received, Out: info.Bytes_acked, Unsent: uint64(info.Notsent_bytes)}
		}
	})
	if err != nil {
		return Kernel{}
	}
	return k
}

// Read reads once into the input's space; on TCP the input holds no buffer while it waits.
//
// Errors: io.EOF, those of the connection.
func (s *Socket) Read() (int, error) {
	if s.raw == nil {
		return s.readNet()
	}
	if err := s.raw.Read(s.readFunc); err != nil {
		return 0, err
	}
	return s.readN, s.readErr
}

// tryRead is the RawConn callback of Read. It returns false to be called again when the socket is readable.
func (s *Socket) tryRead(fd uintptr) bool {
	s.readN, s.readErr = 0, nil
	s.busy.Store(true)
	for {
		n, err := unix.Read(int(fd), s.input.Space())
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EAGAIN:
			// The reader is about to wait, so it gives back its buffer, and the watchdog sees it as idle.
			s.input.Idle()
			s.busy.Store(false)
			return false
		case err != nil:
			s.readErr = err
		case n == 0:
			s.readErr = io.EOF
		default:
			s.readN = n
		}
		return true
	}
}

// WriteMore sends b with MSG_MORE, so that the kernel coalesces it with the write that must follow at once.
func (s *Socket) WriteMore(b []byte) error {
	if s.raw == nil {
		return s.Write(b)
	}
	s.more, s.writeErr = b, nil
	s.stalled.Store(s.clock.Load())
	err := s.raw.Write(s.moreFunc)
	s.stalled.Store(0)
	s.more = nil
	if err == nil {
		err = s.writeErr
	}
	s.out.Add(uint64(len(b)))
	return err
}

// tryMore is the RawConn callback that sends s.more with MSG_MORE, so that the kernel may put it in one packet with
// what follows. It returns false to be called again when the socket is writable.
func (s *Socket) tryMore(fd uintptr) bool {
	for len(s.more) > 0 {
		n, err := unix.SendmsgN(int(fd), s.more, nil, nil, unix.MSG_MORE|unix.MSG_NOSIGNAL)
		switch {
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			return false
		case err != nil:
			s.writeErr = err
			return true
		default:
			s.more = s.more[n:]
		}
	}
	return true
}

// WriteNow writes as much of b as the socket accepts without waiting, and returns that count. It requires Direct.
// It does not change Taken, because the kernel accepts a ping for a dead peer too.
func (s *Socket) WriteNow(b []byte) (int, error) {
	s.more, s.writeErr = b, nil
	err := s.raw.Write(s.nowFunc)
	n := len(b) - len(s.more)
	s.more = nil
	if err == nil {
		err = s.writeErr
	}
	return n, err
}

// tryNow is the RawConn callback of WriteNow. It writes what the socket accepts of s.more, and always returns true, so
// that the caller does not wait for a full socket.
func (s *Socket) tryNow(fd uintptr) bool {
	n, err := s.writeFd(fd, s.more)
	s.more, s.writeErr = s.more[n:], err
	return true
}

// WriteFd writes as much of b as the socket accepts without blocking. fd comes from a WhenWritable callback. Any
// progress is recorded for Taken and Stalled, so that a slow peer is not taken for a dead one.
func (s *Socket) WriteFd(fd uintptr, b []byte) (n int, err error) {
	n, err = s.writeFd(fd, b)
	if n > 0 {
		now := s.clock.Load()
		s.taken.Store(now)
		if s.stalled.Load() != 0 {
			s.stalled.Store(now)
		}
	}
	return n, err
}

// writeFd writes as much of b as the socket takes without blocking. A full socket is not an error; n is then short.
func (s *Socket) writeFd(fd uintptr, b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var m int
		m, err = unix.Write(int(fd), b[n:])
		n += max(m, 0)
		if err == unix.EINTR {
			err = nil
		}
	}
	s.out.Add(uint64(n))
	if err == unix.EAGAIN {
		err = nil
	}
	return n, err
}

// WhenWritable calls f whenever the socket is writable, until f returns true. f may read files.
func (s *Socket) WhenWritable(f func(fd uintptr) bool) error {
	if s.raw == nil {
		f(0)
		return nil
	}
	s.stalled.Store(s.clock.Load())
	err := s.writeFromDisk(f)
	s.stalled.Store(0)
	return err
}

// SendFile sends size bytes of the file starting at pos, or returns an error. It requires Direct. If sendfile
// fails, at the start or midway, the rest is copied.
func (s *Socket) SendFile(file uintptr, pos, size int64) error {
	s.fd, s.filePos, s.fileLeft, s.writeErr = int(file), pos, size, nil
	// stalled is the time since which the write has made no progress, for the watchdog.
	s.stalled.Store(s.clock.Load())
	err := s.writeFromDisk(s.fileFunc)
	s.countFileBytes(size - s.fileLeft)
	s.sendfileBytes.Add(uint64(size - s.fileLeft))
	s.out.Add(uint64(size - s.fileLeft))
	if err == nil && worthCopying(s.writeErr) {
		s.writeErr = nil
		if s.copyFunc == nil {
			s.copyFunc = s.tryCopy
		}
		err = s.writeFromDisk(s.copyFunc)
	}
	s.stalled.Store(0)
	if err == nil {
		err = s.writeErr
	}
	return err
}

// worthCopying reports whether SendFile should continue with plain reads and writes after sendfile has failed with err.
// The file system, the kernel or a seccomp filter may refuse only that call, so it is worth trying unless the error
// says that the peer is gone. If the file or the socket has really failed, the plain calls show which.
func worthCopying(err error) bool {
	return err != nil && err != unix.EPIPE && err != unix.ECONNRESET && err != unix.ETIMEDOUT
}

// tryCopy is trySendfile with pread and write. It holds no buffer while the socket is full: bytes that
// the socket did not take are read again.
func (s *Socket) tryCopy(fd uintptr) bool {
	buf := copyBuffers.Get().(*[64 << 10]byte)
	defer copyBuffers.Put(buf)
	for s.fileLeft > 0 && s.writeErr == nil {
		n, err := s.pread(buf[:min(int64(len(buf)), s.fileLeft)])
		switch {
		case err != nil:
			s.writeErr = err
		case n == 0:
			s.writeErr = io.ErrUnexpectedEOF // the file is shorter than the section
		default:
			var sent int
			sent, s.writeErr = s.WriteFd(fd, buf[:n])
			s.filePos += int64(sent)
			s.fileLeft -= int64(sent)
			if s.copied != nil {
				s.copied.Add(uint64(sent))
			}
			if sent < n && s.writeErr == nil {
				return false
			}
		}
	}
	return true
}

// trySendfile is the RawConn callback that sends the rest of a file section. It returns false to be called again when
// the socket is writable.
func (s *Socket) trySendfile(fd uintptr) bool {
	for s.fileLeft > 0 {
		n, err := s.sendfile(fd)
		if n > 0 {
			s.fileLeft -= int64(n)
			// The peer has taken bytes, so the watchdog's timeout for a stalled write starts again.
			now := s.clock.Load()
			s.stalled.Store(now)
			s.taken.Store(now)
		}
		switch {
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			return false
		case err != nil:
			s.writeErr = err
			return true
		case n <= 0:
			s.writeErr = io.ErrUnexpectedEOF // the file is shorter than the section
			return true
		}
	}
	return true
}
