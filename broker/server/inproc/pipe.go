package inproc

import (
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// PipeBuffer is the most bytes that wait in a pipe without blocking their writer.
const PipeBuffer = 16 << 10

// Pipe is one end of a connection in memory. Unlike net.Pipe it buffers small writes, so a request and its response
// each wake one goroutine once. A larger write is not copied, and waits for the reader.
type Pipe struct{ in, out *stream }

// stream is one direction of a Pipe.
type stream struct {
	mu             sync.Mutex
	buffer         []byte
	taken          int  // bytes of buffer that were read
	lent           loan // of a waiting write; it follows buffer
	writing        bool // a write waits for lent to be read
	filling        bool // the reader runs lent.fill or lent.locate, without mu
	reader, writer side

	ready func() // see Notify; may be nil
}

// loan is the bytes of a write that the reader takes directly from the writer.
type loan struct {
	fill       Fill
	locate     Locate // nil unless it is an Offer
	read, size int
	err        error // of fill
}

// Fill puts the bytes of a write, from position at on, into all of b.
type Fill func(b []byte, at int) error

// open reports whether the reader can still take bytes from the waiting write.
func (l *loan) open() bool { return l.read < l.size && l.err == nil }

// side is the reading or the writing end of a stream.
type side struct {
	changed  sync.Cond
	closed   bool
	deadline time.Time
	timer    *time.Timer // broadcasts at the deadline; may be nil
}

func newPipe() (near, far *Pipe) {
	up, down := new(stream), new(stream)
	for _, s := range []*stream{up, down} {
		s.reader.changed.L, s.writer.changed.L = &s.mu, &s.mu
	}
	return &Pipe{in: down, out: up}, &Pipe{in: up, out: down}
}

// err returns why this side can no longer read or write: it is closed, or its deadline has passed.
func (s *side) err() error {
	switch {
	case s.closed:
		return io.ErrClosedPipe
	case !s.deadline.IsZero() && time.Until(s.deadline) <= 0:
		return os.ErrDeadlineExceeded
	}
	return nil
}

// Read implements net.Conn. It returns buffered bytes first, and otherwise takes bytes directly from a large write that
// is waiting. It returns io.EOF once the other end is closed and the buffer is empty.
func (p *Pipe) Read(b []byte) (n int, err error) { return p.read(b, true) }

func (p *Pipe) read(b []byte, waits bool) (n int, err error) {
	s := p.in
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.announce()
	for {
		switch err := s.reader.err(); {
		case err != nil:
			return 0, err
		case s.taken < len(s.buffer):
			n = copy(b, s.buffer[s.taken:])
			s.taken += n
			if s.taken == len(s.buffer) {
				s.buffer, s.taken = s.buffer[:0], 0
			}
			return n, nil
		case s.writer.closed:
			return 0, io.EOF
		case s.lent.open() && !s.filling:
			if n = s.readLent(b); n > 0 || len(b) == 0 {
				return n, nil
			}
			// Nothing could be taken from the large write. If it has failed, the writer gets the error, so keep waiting.
			continue
		case !waits:
			return 0, nil
		}
		s.reader.changed.Wait()
	}
}

// readLent fills b directly from the write that is waiting, and returns the number of bytes. The caller holds mu, which
// is released meanwhile because a Fill may wait for the disk. If the Fill fails, the reader gets no bytes and the
// writer gets the error. The writer is woken once its write is over.
func (s *stream) readLent(b []byte) int {
	l := s.lent
	b = b[:min(len(b), l.size-l.read)]
	var err error
	s.unlocked(func() { err = l.fill(b, l.read) })
	if s.lent.err = err; err != nil {
		b = nil
	}
	s.lent.read += len(b)
	s.wakeWriterIfDone()
	return len(b)
}

// unlocked runs a function of the waiting write without mu, which the caller holds. The write does not return meanwhile.
func (s *stream) unlocked(f func()) {
	s.filling = true
	s.mu.Unlock()
	f()
	s.mu.Lock()
	s.filling = false
	s.reader.changed.Broadcast() // another Read may wait for its turn
}

func (s *stream) wakeWriterIfDone() {
	if !s.lent.open() || s.writeErr() != nil {
		s.writer.changed.Broadcast()
	}
}

func (s *stream) writeErr() error {
	if s.reader.closed {
		return io.ErrClosedPipe
	}
	return s.writer.err()
}

// TryWrite writes all parts if that takes no wait, and otherwise nothing.
func (p *Pipe) TryWrite(parts ...[]byte) bool {
	s := p.out
	s.mu.Lock()
	fits := !s.writing && len(s.buffer)+sizeOf(parts) <= PipeBuffer && s.writeErr() == nil
	if fits {
		for _, part := range parts {
			s.buffer = append(s.buffer, part...)
		}
		s.announce()
	}
	s.mu.Unlock()
	if fits {
		s.reader.changed.Broadcast()
	}
	return fits
}

// Write returns when b is buffered or read.
func (p *Pipe) Write(b []byte) (n int, err error) {
	if p.TryWrite(b) {
		return len(b), nil
	}
	return p.WriteFrom(len(b), func(to []byte, at int) error {
		copy(to, b[at:])
		return nil
	})
}

// WriteFrom writes size bytes that fill puts directly into the reader's memory. fill runs in the reader's Read, with
// rising positions, and not after WriteFrom has returned. Neither Close nor a deadline interrupts it.
//
// Errors: those of Write and of fill. A part of the bytes may have been read.
func (p *Pipe) WriteFrom(size int, fill Fill) (n int, err error) {
	return p.lend(loan{fill: fill, size: size})
}

// lend lets the reader take the bytes of l, and waits until it has.
func (p *Pipe) lend(l loan) (n int, err error) {
	s := p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.writing {
		s.writer.changed.Wait()
	}
	s.lent, s.writing = l, true
	s.reader.changed.Broadcast()
	s.announce()
	// Wait until the reader has taken everything or the write fails, but never return while fill is running.
	for s.filling || s.lent.open() && s.writeErr() == nil {
		s.writer.changed.Wait()
	}
	n, err = s.lent.read, s.lent.err
	s.lent, s.writing = loan{}, false
	s.writer.changed.Broadcast()
	if n < l.size && err == nil {
		err = s.writeErr()
	}
	return n, err
}

// change calls f with mu held, and wakes both sides.
func (s *stream) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	s.announce()
	s.reader.changed.Broadcast()
	s.writer.changed.Broadcast()
}

// Close ends reads and writes at both ends.
func (p *Pipe) Close() error {
	p.in.change(func() { p.in.reader.closed = true })
	p.out.change(func() { p.out.writer.closed = true })
	return p.SetDeadline(time.Time{})
}

// setDeadline sets the deadline of the reading or writing side, and a timer that wakes a blocked call when it passes.
func (s *stream) setDeadline(of *side, t time.Time) {
	s.change(func() {
		if of.timer != nil {
			of.timer.Stop()
		}
		of.deadline = t
		if !t.IsZero() {
			of.timer = time.AfterFunc(time.Until(t), func() { s.change(func() {}) })
		}
	})
}

// SetDeadline sets both deadlines.
func (p *Pipe) SetDeadline(t time.Time) error {
	p.in.setDeadline(&p.in.reader, t)
	return p.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (p *Pipe) SetReadDeadline(t time.Time) error {
	p.in.setDeadline(&p.in.reader, t)
	return nil
}

// SetWriteDeadline implements net.Conn.
func (p *Pipe) SetWriteDeadline(t time.Time) error {
	p.out.setDeadline(&p.out.writer, t)
	return nil
}

// LocalAddr is a placeholder.
func (p *Pipe) LocalAddr() net.Addr { return &net.UnixAddr{Net: "pipe", Name: "pipe"} }

// RemoteAddr is a placeholder.
func (p *Pipe) RemoteAddr() net.Addr { return p.LocalAddr() }
