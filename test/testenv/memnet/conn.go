package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// DefaultBuffer is how many unread bytes one direction of a connection holds before Write blocks.
const DefaultBuffer = 256 << 10

// Conn is one end of a connection. Like a TCP socket, and unlike net.Pipe, it buffers writes, can be
// half-closed or reset, and reports the errors that the net package reports.
type Conn struct {
	pair          *pairState
	peer          *Conn
	local, remote *net.TCPAddr

	// Guarded by pair.mu.
	unread                      bytes.Buffer
	capacity                    int
	closed, writeClosed         bool
	resetOnClose                bool
	refused                     bool // data was written after the peer closed
	held                        bool // a Fabric holds back what arrives at this end
	mtu                         int  // if not 0, a larger write to this end sets held
	inTransit                   bool // the unread bytes have not arrived yet
	delayed                     int  // how many of the last unread bytes are subject to pairState.delay
	writing                     bool // a Write is in progress; concurrent writes do not interleave
	readDeadline, writeDeadline deadline
	ready                       func() // see Notify
	received                    Traffic
}

// Traffic counts the bytes of one direction, and the reads and writes that have moved some.
type Traffic struct{ Bytes, Reads, Writes int }

// pairState is the state that both ends share.
type pairState struct {
	mu      sync.Mutex
	changed sync.Cond
	reset   bool
	latency func() time.Duration // nil = none
	delay   time.Duration        // if not 0, it replaces latency, and applies to every write
}

func newPair(client, server *net.TCPAddr) (*Conn, *Conn) {
	l := new(pairState)
	l.changed.L = &l.mu
	a := &Conn{pair: l, local: client, remote: server, capacity: DefaultBuffer}
	b := &Conn{pair: l, local: server, remote: client, capacity: DefaultBuffer, peer: a}
	a.peer = b
	return a, b
}

// Read returns buffered bytes first, then io.EOF once the peer has closed its writing side.
func (c *Conn) Read(p []byte) (int, error) {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	for len(p) > 0 && !c.readable() {
		c.wait(&c.readDeadline)
	}
	return c.read(p)
}

// ReadNow is Read without waiting. With Notify, it lets a broker's publish loops run in virtual time.
func (c *Conn) ReadNow(p []byte) (int, error) {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	return c.read(p)
}

// Notify sets a function that is called after each change that leaves the connection readable.
func (c *Conn) Notify(ready func()) {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	c.ready = ready
	c.announce()
}

// readable reports whether Read would not wait. The caller holds pair.mu.
func (c *Conn) readable() bool {
	return c.closed || c.readDeadline.expired() || !c.held && !c.inTransit && (c.pair.reset || c.unread.Len() > c.delayed || c.peer.writeClosed && c.delayed == 0)
}

// read is ReadNow for a caller that holds pair.mu.
func (c *Conn) read(p []byte) (int, error) {
	switch {
	case !c.readable():
		return 0, nil
	case c.closed:
		return 0, c.opError("read", net.ErrClosed)
	case c.readDeadline.expired():
		return 0, c.opError("read", os.ErrDeadlineExceeded)
	case c.pair.reset:
		return 0, c.opError("read", syscall.ECONNRESET)
	case len(p) == 0 || c.unread.Len() > 0:
		defer c.announce()
		c.received.Reads++
		return c.unread.Read(p[:min(len(p), c.unread.Len()-c.delayed)])
	}
	return 0, io.EOF
}

// announce tells everything that waits on either end about a change. The caller holds pair.mu.
func (c *Conn) announce() {
	c.pair.changed.Broadcast()
	for _, end := range [...]*Conn{c, c.peer} {
		if end.ready != nil && end.readable() {
			end.ready()
		}
	}
}

// Write blocks while the peer's buffer is full. As with TCP, the first write after the peer has closed
// cleanly succeeds and is discarded; later writes fail with EPIPE.
func (c *Conn) Write(p []byte) (int, error) { return c.write(p, true) }

// WriteNow writes as much of p as the peer's buffer has room for. No Write may be in progress.
func (c *Conn) WriteNow(p []byte) (int, error) { return c.write(p, false) }

func (c *Conn) write(p []byte, wait bool) (n int, err error) {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	for c.writing {
		c.pair.changed.Wait()
	}
	c.writing = true
	defer func() {
		c.writing = false
		c.announce()
	}()
	for {
		switch {
		case c.closed:
			return n, c.opError("write", net.ErrClosed)
		case c.writeDeadline.expired():
			return n, c.opError("write", os.ErrDeadlineExceeded)
		case c.held && !c.writeClosed && (c.pair.reset || c.peer.closed): // the refusal cannot arrive
			return len(p), nil
		case c.pair.reset:
			return n, c.opError("write", syscall.ECONNRESET)
		case c.writeClosed, c.peer.closed && (c.refused || c.peer.unread.Len() > 0):
			return n, c.opError("write", syscall.EPIPE)
		case c.peer.closed:
			c.refused = len(p) > 0
			return len(p), nil
		}
		if fits := min(len(p)-n, c.peer.capacity-c.peer.unread.Len()); fits > 0 {
			if c.peer.mtu > 0 && fits > c.peer.mtu {
				c.peer.held = true
			}
			c.peer.delayArrival(fits)
			c.peer.unread.Write(p[n : n+fits])
			c.peer.received.Writes++
			c.peer.received.Bytes += fits
			n += fits
			c.announce()
		}
		if n == len(p) || !wait {
			return n, nil
		}
		c.wait(&c.writeDeadline)
	}
}

// delayArrival applies the latency to n bytes that are about to be written to this end. Bytes that follow unread ones
// arrive with them. The caller holds pair.mu.
func (c *Conn) delayArrival(n int) {
	if c.pair.delay > 0 {
		c.delayed += n
		time.AfterFunc(c.pair.delay, func() {
			_ = c.update("read", func() { c.delayed -= n }) // a closed end reads nothing anyway
		})
		return
	}
	if c.pair.latency == nil || c.unread.Len() > 0 {
		return
	}
	c.inTransit = true
	time.AfterFunc(c.pair.latency(), func() {
		c.pair.mu.Lock()
		defer c.pair.mu.Unlock()
		c.inTransit = false
		c.announce()
	})
}

// Close ends the connection. The peer still reads what was written before.
func (c *Conn) Close() error {
	return c.update("close", func() {
		c.closed, c.writeClosed = true, true
		c.pair.reset = c.pair.reset || c.resetOnClose
	})
}

// SetLinger with 0 makes Close reset the connection, as for a net.TCPConn.
func (c *Conn) SetLinger(seconds int) error {
	return c.update("set", func() { c.resetOnClose = seconds == 0 })
}

// CloseWrite half-closes the connection: the peer reads io.EOF after the buffered bytes.
func (c *Conn) CloseWrite() error { return c.update("close", func() { c.writeClosed = true }) }

// Reset closes the connection as a TCP reset does: buffered bytes are lost and the peer gets ECONNRESET.
func (c *Conn) Reset() error {
	return c.update("close", func() { c.closed, c.pair.reset = true, true })
}

// SetReadBuffer sets how many unread bytes this end holds before the peer's Write blocks.
func (c *Conn) SetReadBuffer(size int) error {
	return c.update("set", func() { c.capacity = max(size, 1) })
}

// Unread returns the number of bytes that have arrived and were not read yet.
func (c *Conn) Unread() int {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	return c.unread.Len()
}

// Received returns the traffic towards this end.
func (c *Conn) Received() Traffic {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	return c.received
}

// Peer returns the other end.
func (c *Conn) Peer() *Conn { return c.peer }

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	return c.update("set", func() { c.readDeadline.at, c.writeDeadline.at = t, t })
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	return c.update("set", func() { c.readDeadline.at = t })
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	return c.update("set", func() { c.writeDeadline.at = t })
}

// LocalAddr returns a *net.TCPAddr.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr returns a *net.TCPAddr.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// update applies a change to an open connection and wakes every blocked call.
func (c *Conn) update(op string, change func()) error {
	c.pair.mu.Lock()
	defer c.pair.mu.Unlock()
	if c.closed {
		return c.opError(op, net.ErrClosed)
	}
	change()
	c.announce()
	return nil
}

// wait blocks until the connection changes or the deadline passes. The caller holds pair.mu.
func (c *Conn) wait(d *deadline) {
	if !d.at.IsZero() {
		timer := time.AfterFunc(time.Until(d.at), func() {
			c.pair.mu.Lock()
			defer c.pair.mu.Unlock()
			c.announce()
		})
		defer timer.Stop()
	}
	c.pair.changed.Wait()
}

func (c *Conn) opError(op string, err error) error {
	if errno, ok := err.(syscall.Errno); ok { // franz-go retries only such an error
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

// deadline is a point in time; the zero value never expires.
type deadline struct{ at time.Time }

func (d deadline) expired() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }
