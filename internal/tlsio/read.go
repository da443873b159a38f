package tlsio

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
)

// crypto/tls reads little more than one record with each system call. During a large transfer, the transport below it
// reads ahead into a borrowed buffer, and serves the next reads from there.

// NoInputError is a temporary net.Error, after which crypto/tls keeps a partial record and can be read again.
type NoInputError struct{}

// Error implements error.
func (NoInputError) Error() string { return "tlsio: no input" }

// Timeout implements net.Error.
func (NoInputError) Timeout() bool { return true }

// Temporary implements net.Error.
func (NoInputError) Temporary() bool { return true }

// input is the reading side of a transport.
type input struct {
	// owned by the reader
	burst        burst
	bufferedOnly bool  // the socket must not be read
	err          error // followed the data of the last Read; crypto/tls reports some errors only once

	mu     sync.Mutex // never held while waiting for the peer
	buffer *Buffer    // nil if unread is empty
	unread []byte
	closed bool
}

// Reader returns a reader of nc that also returns the further records that were read ahead, where tls.Conn returns one.
// Only one goroutine at a time may read, and only through such readers. Reader does not allocate.
func Reader(nc net.Conn) io.Reader {
	if transportOf(nc) == nil {
		return nc
	}
	return reader{nc.(*tls.Conn)}
}

type reader struct{ conn *tls.Conn }

// Read reads one TLS record, waiting if necessary, and then fills the rest of p with records that have already arrived.
// An error that was met while doing so is returned by the next call.
func (r reader) Read(p []byte) (int, error) {
	if err := transportOf(r.conn).in.err; err != nil {
		return 0, err
	}
	n, err := r.conn.Read(p)
	if err != nil {
		return n, err
	}
	return n + ReadReceived(r.conn, p[n:]), nil
}

// ReadReceived continues a read of Reader(nc) with the records that have left the socket already, and returns the
// number of bytes. It leaves an error to the next read.
func ReadReceived(nc net.Conn, p []byte) int {
	t := transportOf(nc)
	if t == nil {
		return 0
	}
	total := 0
	t.in.bufferedOnly = true
	for total < len(p) && t.in.err == nil {
		n, err := nc.Read(p[total:])
		total += n
		if errors.Is(err, NoInputError{}) {
			break
		}
		t.in.err = err
	}
	t.in.bufferedOnly = false
	return total
}

// Read supplies crypto/tls with encrypted bytes, first from what was read ahead. Otherwise it reads the socket once,
// into a large buffer if a transfer is in progress. During ReadReceived, which must not wait, it returns NoInputError
// instead.
func (t *transport) Read(p []byte) (int, error) {
	if n, err := t.readBuffered(p); n > 0 || err != nil {
		return n, err
	}
	if t.in.bufferedOnly {
		return 0, NoInputError{}
	}
	if t.in.burst.isLong() {
		if buffer := Borrow(t.budget); buffer != nil {
			return t.readAhead(p, buffer)
		}
	}
	return t.readSocket(p)
}

func (t *transport) readSocket(p []byte) (int, error) {
	n, err := t.Conn.Read(p)
	t.in.burst.add(p[:n])
	return n, err
}

// readAhead reads as much as the socket has into a borrowed buffer, and copies the start to p. The buffer is kept for
// later reads only if bytes remain, so that an idle connection has none.
func (t *transport) readAhead(p []byte, buffer *Buffer) (int, error) {
	received, err := t.readSocket(buffer[:])
	n := copy(p, buffer[:received])
	in := &t.in
	in.mu.Lock()
	defer in.mu.Unlock()
	if n == received || in.closed {
		buffer.Return(t.budget)
		return n, err
	}
	in.buffer, in.unread = buffer, buffer[n:received]
	return n, nil // a socket that has ended or failed says so again
}

// readBuffered copies bytes that were read ahead to p, and returns the buffer as soon as it is empty. It returns 0 if
// there are none.
func (t *transport) readBuffered(p []byte) (int, error) {
	in := &t.in
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed {
		return 0, net.ErrClosed
	}
	n := copy(p, in.unread)
	in.unread = in.unread[n:]
	if len(in.unread) == 0 {
		t.dropUnread()
	}
	return n, nil
}

func (t *transport) closeInput() {
	t.in.mu.Lock()
	defer t.in.mu.Unlock()
	t.in.closed = true
	t.dropUnread()
}

// dropUnread returns the buffer, if there is one; in.mu is held.
func (t *transport) dropUnread() {
	if in := &t.in; in.buffer != nil {
		in.buffer.Return(t.budget)
		in.buffer, in.unread = nil, nil
	}
}
