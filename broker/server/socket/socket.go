// Package socket wraps the system calls of one connection. For TCP on Linux it waits for input without holding a
// buffer, coalesces a header with its payload, and uses sendfile. On other systems and with TLS it uses the net.Conn.
package socket

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"syscall"

	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Input provides the buffer that a socket reads into.
type Input interface {
	// Space returns the free part of the buffer, which is never empty. It is called when data may be available.
	Space() []byte
	// Idle is called when there is nothing to read, so that only the memory for unprocessed bytes is held.
	Idle()
	// Rest releases the memory if it holds no bytes, and reports whether it did.
	Rest() bool
}

// Options hold a socket's clock and counters.
type Options struct {
	Input    Input
	Clock    *atomic.Int64  // the time in ns at the owner's last check; never 0
	Out      *atomic.Uint64 // counts bytes that were sent
	Sendfile *atomic.Uint64 // counts those sent with sendfile
	Wide     *atomic.Int64  // counts sockets that have a wide backlog
	Log      func() *slog.Logger
	Copied   *atomic.Uint64 // counts bytes that SendFile had to copy; nil = they are not counted
}

// tcpConn is a *net.TCPConn, or a connection from Accept.
type tcpConn interface {
	net.Conn
	syscall.Conn
	SetLinger(seconds int) error
	SetKeepAliveConfig(net.KeepAliveConfig) error
}

// Socket is one connection.
//
// Ownership: one goroutine reads; one at a time writes.
type Socket struct {
	// immutable
	net           net.Conn
	raw           syscall.RawConn // nil if only net can be used: with TLS, without TCP, or outside Linux
	input         Input
	clock         *atomic.Int64
	out           *atomic.Uint64
	sendfileBytes *atomic.Uint64
	copied        *atomic.Uint64

	backlog backlog

	// atomic, published by the writer
	stalled atomic.Int64 // time of the current write's last progress; 0 = no write is in progress
	taken   atomic.Int64 // time when the peer last accepted data

	onDisk atomic.Bool // a write whose callback reads a file is in progress
	closed atomic.Bool

	// atomic, published by the reader
	busy atomic.Bool // input was read and may still be unprocessed

	// owned by the reader
	readFunc func(fd uintptr) bool
	readN    int
	readErr  error
	first    [1]byte
	probed   bool // the last read went into first

	// owned by the writer
	moreFunc func(fd uintptr) bool
	nowFunc  func(fd uintptr) bool
	more     []byte // unwritten bytes of the current WriteMore or WriteNow
	fileFunc func(fd uintptr) bool
	copyFunc func(fd uintptr) bool // made when sendfile is first refused
	fd       int                   // descriptor of the file that SendFile sends
	file     vfs.File              // the owner of fd; nil = not known
	filePos  int64
	fileLeft int64
	writeErr error
}

// Init initializes s for a connection. s must not be copied afterwards. It sets the socket's options, and has a TLS
// connection report the progress of its writes, so that a slow peer is not taken for a stalled one.
func (s *Socket) Init(nc net.Conn, o Options) {
	s.net, s.input, s.clock, s.out, s.sendfileBytes = nc, o.Input, o.Clock, o.Out, o.Sendfile
	s.copied, s.backlog.slots = o.Copied, o.Wide
	if polled, ok := nc.(*TLSConn); ok {
		polled.OnProgress(func() { s.stalled.Store(s.clock.Load()) })
	}
	s.tune(o.Log)
}

// Net returns the connection.
func (s *Socket) Net() net.Conn { return s.net }

// Under returns the connection below TLS, or the connection itself without TLS.
func (s *Socket) Under() net.Conn { return tlsio.Socket(s.net) }

// Kernel holds the kernel's counters of a connection, or zeros if they are unavailable. They cost nothing until they
// are requested. With TLS they count encrypted bytes.
type Kernel struct {
	In     uint64 // bytes received
	Out    uint64 // bytes that the peer's kernel has acknowledged
	Unsent uint64 // bytes written but not yet sent
}

// Close interrupts reads and writes in progress. It does not wait, so a TLS peer gets no close alert. If a write is
// reading from the disk, which may hang, the connection is only shut down here, and another goroutine closes it.
func (s *Socket) Close() error {
	if s.closed.Swap(true) {
		return net.ErrClosed
	}
	err := s.releaseBacklog()
	if !s.onDisk.Load() {
		return errors.Join(err, s.hangUp())
	}
	err = errors.Join(err, s.shutDown())
	go func() { // Go's Close interrupts the reader, and then waits for the write's callback
		_ = s.hangUp() // no caller is left to tell
	}()
	return err
}

// hangUp closes the connection without TLS's close alert, whose write could block.
func (s *Socket) hangUp() error {
	if polled, ok := s.net.(*TLSConn); ok {
		return tlsio.HangUp(polled.Conn)
	}
	return tlsio.HangUp(s.net)
}

// SendRange is SendFile for a file whose descriptor is fd. If the file belongs to a broker, its health covers the call.
func (s *Socket) SendRange(file vfs.File, fd uintptr, pos, size int64) error {
	s.file = file
	defer func() { s.file = nil }()
	return s.SendFile(fd, pos, size)
}

// CloseWrite tells the peer that nothing follows, and closes the whole connection if it cannot be half-closed. It first
// waits until the kernel has sent most of a wide backlog. It may block like a write, and Stalled reports that.
func (s *Socket) CloseWrite() error {
	if err := s.drainBacklog(); err != nil {
		return err
	}
	if half, ok := s.net.(interface{ CloseWrite() error }); ok {
		if _, polled := half.(*TLSConn); polled { // its close alert has no deadline
			s.stalled.Store(s.clock.Load())
			defer s.stalled.Store(0)
		}
		return half.CloseWrite()
	}
	return s.net.Close()
}

// Direct reports whether file ranges can be sent without copying, and bytes written without waiting.
func (s *Socket) Direct() bool { return s.raw != nil }

// Busy reports whether input was read that may still be unprocessed. It is false while Read waits.
func (s *Socket) Busy() bool { return s.busy.Load() }

// Stalled is the time since which a write has made no progress, ns; 0 = no write is in progress.
func (s *Socket) Stalled() int64 { return s.stalled.Load() }

// Taken is the time when the peer last accepted data, ns.
func (s *Socket) Taken() int64 { return s.taken.Load() }

// NoteTaken records that the peer accepted data now.
func (s *Socket) NoteTaken() { s.taken.Store(s.clock.Load()) }

// Write sends all of b, or returns an error. Stalled is set meanwhile, so that the owner can close a connection whose
// peer does not read.
func (s *Socket) Write(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	s.stalled.Store(s.clock.Load())
	n, err := tlsio.Write(s.net, b)
	s.stalled.Store(0)
	s.out.Add(uint64(n))
	return err
}

// readSpace reads into the input's buffer through the net.Conn. With TLS it first takes all records that have arrived,
// where Read would return only one. If there are none, it lets the input shrink its buffer before it blocks.
func (s *Socket) readSpace() (int, error) {
	if encrypted, ok := s.net.(*TLSConn); ok {
		n, err := encrypted.ReadNow(s.input.Space())
		if n > 0 || err != nil {
			return n, err
		}
		s.input.Idle()
	}
	return tlsio.Reader(s.net).Read(s.input.Space())
}

// readNet reads once through the net.Conn, which needs a buffer while it blocks. If no input is left over, it releases
// the buffer and reads a single byte. The read after a lone byte uses the full buffer, even if the caller has discarded
// the byte: otherwise a refused run would be discarded one byte per read.
func (s *Socket) readNet() (n int, err error) {
	s.busy.Store(false)
	s.probed = !s.probed && s.input.Rest()
	if s.probed {
		n, err = tlsio.Reader(s.net).Read(s.first[:])
		s.busy.Store(true)
		space := s.input.Space()
		copy(space, s.first[:n])
		if err == nil { // a forwarding node would otherwise send that byte in a record of its own
			n += tlsio.ReadReceived(s.net, space[n:])
			s.probed = n <= len(s.first)
		}
	} else {
		n, err = s.readSpace()
		s.busy.Store(true)
	}
	switch {
	case n > 0:
		return n, nil
	case err == nil:
		err = io.ErrNoProgress
	}
	return 0, err
}
