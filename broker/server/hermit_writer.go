package server

import (
	"net"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// legacyWindow is the size in bytes of the buffers for reading a section and for writing the converted frames. A larger
// legacy frame is sent directly from the file.
const legacyWindow = 64 << 10

// legacyCopy is the size in bytes of a consumer's own buffer, for writes that can block: one TLS record.
const legacyCopy = 16 << 10

// legacyWriter converts a section of stored frames to legacy frames and sends them. An opaque frame is sent as its
// producer sent it, and each record of a plain frame becomes one legacy frame.
//
//	            the socket is full: release the buffers, rewind the reader
//	         ┌──────────────────────────────────────────────────────────────┐
//	section ─▶ window ─▶ frames, records ─▶ out ─▶ socket ──────────────────┘
//	                           └─ larger than out ─▶ head, then sendfile
//
// The writer holds pooled buffers only while the socket accepts bytes. Output that a full socket did not accept is
// rebuilt later from the same position, which yields the same bytes.
//
// A consumer may stall indefinitely, so the writer never blocks on the socket with a pooled buffer. If a write can
// block (TLS) or sendfile cannot be used, it writes from its own buffer.
//
// Bounds: two buffers of legacyWindow from the delivery budget, and one of legacyCopy.
type legacyWriter struct {
	// immutable
	conn    *conn
	tryFunc func(fd uintptr) bool // w.try, cached because a method value allocates

	section *storage.Section
	view    *plainView
	viewed  storage.Section // has only the size of view, for frames
	frames  hermitReader
	sent    int         // bytes already sent of the output that starts at the position of frames
	filled  int         // bytes in own, in state legacyFilled
	state   legacyState // result of the last try
	err     error       // set in state legacyFailed

	out []byte // output buffer; nil outside try
	own []byte // legacyCopy bytes, allocated on first use
}

// legacyState is why a legacyWriter stopped.
type legacyState uint8

const (
	legacyDone     legacyState = iota // the section is sent
	legacyBlocked                     // the socket is full
	legacyNoBuffer                    // the delivery budget is exhausted
	legacyLarge                       // frames.Piece must be sent from the file
	legacyFilled                      // own[:filled] must be written
	legacyFailed
)

// send converts the section's frames and sends all of them, which may block on the peer. try does the work while the
// socket accepts bytes. It stops for anything that must not be done with pooled buffers: waiting for memory, a blocking
// write, or sending a large frame from the file. send does that and calls it again.
//
// Errors: socket and disk errors; malformed stored frames.
func (w *legacyWriter) send(section *storage.Section, view *plainView) error {
	w.section, w.view, w.sent = section, view, 0
	w.viewed.Size = view.size(section)
	w.frames.Begin(&w.viewed)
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

// read fills the window of w.frames.
func (w *legacyWriter) read(_ *storage.Section, b []byte, pos int64) error {
	return w.view.read(w.section, b, pos)
}

// try is the WhenWritable callback of send. It returns false to be called again when the socket is writable, and true
// if send must act on w.state.
func (w *legacyWriter) try(fd uintptr) bool {
	w.state = legacyNoBuffer
	if !w.acquireBuffers() {
		return true
	}
	w.state, w.err = w.writeFrames(fd)
	w.releaseBuffers()
	return w.state != legacyBlocked
}

// acquireBuffers takes the buffers for reading stored frames (the window) and for the converted output. It returns
// false if the budget does not allow both. On a socket whose writes can block, the output goes to the consumer's own
// buffer, so that a stalled consumer holds no pooled one.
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

// releaseBuffers returns the buffers from acquireBuffers to the pool. On a socket whose writes can block, the output
// buffer is the consumer's own, and is kept.
func (w *legacyWriter) releaseBuffers() {
	pool := w.conn.server.buffers
	pool.GiveOut(w.frames.Drop())
	if w.conn.sock.Direct() {
		pool.GiveOut(w.out)
	}
	w.out = nil
}

// ownBuffer returns the consumer's own small buffer, which it allocates on first use. Writes that can block use it, so
// that a stalled consumer holds no pooled memory.
func (w *legacyWriter) ownBuffer() []byte {
	if w.own == nil {
		w.own = make([]byte, legacyCopy)
	}
	return w.own
}

// writeOwn writes own[:n], and blocks until the socket has accepted it.
func (w *legacyWriter) writeOwn(n int) error {
	w.conn.server.counts.copyBytes.Add(uint64(n))
	return w.conn.sock.Write(w.own[:n])
}

// writeFrames converts frames and writes them to the socket fd until it has to stop, and returns the reason. If the
// socket fills up, the reader is moved back to the start of the unfinished output, and w.sent says how much of it to
// skip next time. Output for a socket whose writes can block is left to send.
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

// fill puts as many complete legacy frames into out as fit, and advances the reader past them. large reports that the
// first frame alone does not fit.
func (w *legacyWriter) fill() (n int, large bool, err error) {
	for {
		before := w.frames.Place()
		more, err := w.frames.Next()
		// Step back, so that the preceding frames are sent first and the next call reports the error.
		if err != nil && n > 0 {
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

// sendLarge sends a legacy frame that does not fit the output buffer. It writes a header, and then the key and the
// value of frames.Piece straight from the file. They are sent as two ranges, because the stored record may have headers
// between them.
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

// sendRange sends head and then size bytes of the section, starting at pos. It uses sendfile if the stored bytes can be
// sent as they are. Otherwise it copies them through the consumer's own buffer, because the writes may block.
func (w *legacyWriter) sendRange(head []byte, pos, size int64) error {
	if _, file := w.conn.sendfileSource(w.section); file && !w.view.differs() {
		return w.conn.sendSection(head, w.section, pos, size)
	}
	buf := w.ownBuffer()
	for n := copy(buf, head); size > 0; n = 0 {
		chunk := min(size, int64(len(buf)-n))
		if err := w.view.read(w.section, buf[n:n+int(chunk)], pos); err != nil {
			return err
		}
		if err := w.writeOwn(n + int(chunk)); err != nil {
			return err
		}
		pos, size = pos+chunk, size-chunk
	}
	return nil
}
