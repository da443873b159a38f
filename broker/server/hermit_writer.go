package server

import (
	"net"

	"github.com/millrace-mq/millrace/broker/server/hermit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// legacyWindow is how much of a section is read at a time, and how much of what is made of it
// is written at a time, bytes. A legacy frame that is larger leaves straight from the file.
const legacyWindow = 64 << 10

// legacyCopy is the size of the buffer that a consumer owns when writes to it can block, bytes: one TLS record.
const legacyCopy = 16 << 10

// legacyWriter turns one section of stored frames into legacy frames: an opaque frame is sent as
// it came, each record of a plain one as a frame of its own.
//
//	            the socket takes no more: buffers go back, place moves back
//	         ┌──────────────────────────────────────────────────────────────┐
//	section ─▶ window ─▶ frames, records ─▶ out ─▶ socket ──────────────────┘
//	                           └─ larger than out ─▶ head, then sendfile
//
// It holds its buffers only while the socket takes bytes. What a socket that is full left of
// out is made again later, from the same place: the same bytes come out.
//
// A consumer may stall for any time, so it never waits for the socket with a shared buffer. Where a write
// can block (TLS) or sendfile cannot be used, it writes from a buffer of its own.
//
// Bounds: two buffers of legacyWindow, taken from the share for delivering, and one of legacyCopy.
type legacyWriter struct {
	// immutable
	conn    *conn
	tryFunc func(fd uintptr) bool // kept: a new closure for each section would allocate

	section *storage.Section
	frames  hermit.Reader
	sent    int         // bytes that the socket took of what is made from where frames is
	filled  int         // bytes, of legacyFilled
	state   legacyState // how try ended
	err     error       // of legacyFailed

	out []byte // nil while the socket takes nothing
	own []byte // of legacyCopy bytes; nil until it is needed
}

// legacyState is why a legacyWriter stopped.
type legacyState uint8

const (
	legacyDone     legacyState = iota // the section is sent
	legacyBlocked                     // the socket takes no more
	legacyNoBuffer                    // no buffers
	legacyLarge                       // piece is to be sent from the file
	legacyFilled                      // filled bytes of own are to be written
	legacyFailed
)

// send sends the section.
//
// Errors: those of socket and disk, of stored bytes that do not follow the format.
func (w *legacyWriter) send(section *storage.Section) error {
	w.section, w.sent = section, 0
	w.frames.Begin(section)
	c := w.conn
	for {
		if err := c.sock.WhenWritable(w.tryFunc); err != nil {
			return err
		}
		switch w.state {
		case legacyDone:
			return nil
		case legacyFailed:
			return w.err
		case legacyNoBuffer:
			if !c.server.buffers.AwaitOut(2*legacyWindow, c.isClosing) {
				return net.ErrClosed
			}
		case legacyFilled:
			if err := w.writeOwn(w.filled); err != nil {
				return err
			}
		case legacyLarge:
			if err := w.sendLarge(); err != nil {
				return err
			}
		}
	}
}

// try is the body of send: true when it has a state to act on, false to be called again when
// the socket takes bytes.
func (w *legacyWriter) try(fd uintptr) bool {
	if w.state = legacyNoBuffer; !w.acquireBuffers() {
		return true
	}
	w.state, w.err = w.writeFrames(fd)
	w.releaseBuffers()
	return w.state != legacyBlocked
}

// acquireBuffers takes the buffers.
func (w *legacyWriter) acquireBuffers() bool {
	pool := w.conn.server.buffers
	window := pool.TakeOut(legacyWindow)
	if window == nil {
		return false
	}
	if !w.conn.sock.Direct() {
		w.out = w.ownBuffer()
	} else if w.out = pool.TakeOut(legacyWindow); w.out == nil {
		pool.GiveOut(window)
		return false
	}
	w.frames.Hold(window)
	return true
}

// releaseBuffers gives the buffers back.
func (w *legacyWriter) releaseBuffers() {
	pool := w.conn.server.buffers
	pool.GiveOut(w.frames.Drop())
	if w.conn.sock.Direct() {
		pool.GiveOut(w.out)
	}
	w.out = nil
}

func (w *legacyWriter) ownBuffer() []byte {
	if w.own == nil {
		w.own = make([]byte, legacyCopy)
	}
	return w.own
}

// writeOwn writes the first n bytes of own; it waits for the peer.
func (w *legacyWriter) writeOwn(n int) error {
	w.conn.server.counts.copyBytes.Add(uint64(n))
	return w.conn.sock.Write(w.own[:n])
}

// writeFrames makes and writes one filling of out after the other.
func (w *legacyWriter) writeFrames(fd uintptr) (legacyState, error) {
	for {
		start := w.frames.Place()
		n, large, err := w.fill()
		switch {
		case err != nil:
			return legacyFailed, err
		case large:
			return legacyLarge, nil
		case n == 0:
			return legacyDone, nil
		case !w.conn.sock.Direct():
			w.filled = n
			return legacyFilled, nil
		}
		sent, err := w.conn.sock.WriteFd(fd, w.out[w.sent:n])
		w.sent += sent
		switch {
		case err != nil:
			return legacyFailed, err
		case w.sent < n:
			w.frames.Back(start)
			return legacyBlocked, nil
		}
		w.sent = 0
		w.conn.server.counts.copyBytes.Add(uint64(n))
	}
}

// fill puts legacy frames into out, whole ones, as many as fit, and moves place behind them.
// large tells that the first one does not fit at all.
func (w *legacyWriter) fill() (n int, large bool, err error) {
	for {
		before := w.frames.Place()
		more, err := w.frames.Next()
		if err != nil && n > 0 { // the frames before it are sent first
			w.frames.Back(before)
			return n, false, nil
		}
		if err != nil || !more {
			return n, false, err
		}
		p := &w.frames.Piece
		if p.Size() > int64(len(w.out)-n) {
			if n == 0 {
				return 0, true, nil
			}
			w.frames.Back(before)
			return n, false, nil
		}
		var h protocol.Header
		p.Header(&h)
		n += copy(w.out[n:], h[:])
		for _, part := range [...]struct{ pos, size int64 }{{p.Key, p.KeySize}, {p.Value, p.ValueSize}} {
			b, err := w.frames.View(part.pos, int(part.size))
			if err != nil {
				return 0, false, err
			}
			n += copy(w.out[n:], b[:part.size])
		}
	}
}

// sendLarge sends piece from the file, under a header of the client's protocol.
func (w *legacyWriter) sendLarge() error {
	c, p := w.conn, &w.frames.Piece
	p.Header(&c.sendHead)
	head := c.sendHead[:]
	if p.KeySize > 0 {
		if err := w.sendRange(head, p.Key, p.KeySize); err != nil || p.ValueSize == 0 {
			return err
		}
		head = nil
	}
	return w.sendRange(head, p.Value, p.ValueSize)
}

// sendRange sends head and then size bytes of the section from pos on.
func (w *legacyWriter) sendRange(head []byte, pos, size int64) error {
	if _, file := w.section.File().Fd(); file && w.conn.sock.Direct() {
		return w.conn.sendSection(head, w.section, pos, size)
	}
	buf := w.ownBuffer()
	for n := copy(buf, head); size > 0; n = 0 {
		chunk := min(size, int64(len(buf)-n))
		if err := readSection(w.section, buf[n:n+int(chunk)], pos); err != nil {
			return err
		}
		if err := w.writeOwn(n + int(chunk)); err != nil {
			return err
		}
		pos, size = pos+chunk, size-chunk
	}
	return nil
}
