package wire

import (
	"net"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

// This file is the writing side of a connection. It writes control frames, such as requests and pings, and runs. A run
// is the batches of one producer for one partition that are sent and acknowledged together; see Run.

const (
	// InlineSize is how many bytes an empty socket buffer is assumed to accept without blocking.
	InlineSize = 32 << 10

	writeSize  = 1 << 20 // bytes after which the send buffer is flushed
	smallFrame = 2 << 10 // bytes; frames up to this size are copied together so that they share an iovec
)

// sendBuffer collects the buffers of one write. Small frames are copied, and large ones are written in place.
//
// Ownership: the goroutine that set Conn.writing. Added bytes must stay unchanged until flush returns.
type sendBuffer struct {
	nc      net.Conn
	scratch []byte
	tail    int // start of the scratch bytes that no buffer of vec covers yet
	vec     [][]byte
	bufs    net.Buffers // a field so that WriteTo does not move it to the heap
	size    int

	control []byte   // swapped with Conn.control
	ready   []Sender // swapped with Conn.ready
	request []*Run   // the result of Sender.Take
	lastRun uint64
	none    []*Run // runs of level none, which complete when they are written

	first struct { // initial storage of the slices; see Slot
		ready   [2][1]Sender
		vec     Slot[[]byte]
		scratch [256]byte
	}
}

// init binds o to nc, and returns the initial buffer for Conn.ready.
func (o *sendBuffer) init(nc net.Conn) []Sender {
	o.nc, o.scratch, o.ready = nc, o.first.scratch[:0], o.first.ready[0][:0]
	return o.first.ready[1][:0]
}

// add appends b to the next write. A small b is copied into the scratch buffer, so that many small frames form one
// buffer of the system call. A large b is written from where it is.
func (o *sendBuffer) add(b []byte) {
	o.size += len(b)
	if len(b) <= smallFrame {
		o.scratch = append(o.scratch, b...) // if scratch is reallocated, vec still refers to the old bytes
		return
	}
	o.closeScratch()
	o.vec = o.first.vec.Append(o.vec, b)
}

// addRun appends a run with its PRODUCE header.
func (o *sendBuffer) addRun(r *Run) {
	o.lastRun++
	var h protocol.Header
	h.PutProduce(r.Level, r.Handle, o.lastRun, uint32(r.Size))
	h.SetRunFlags(r.Flags)
	o.scratch = append(o.scratch, h[:]...)
	o.size += len(h)
	for _, f := range r.Frames {
		o.add(f)
	}
}

// closeScratch adds the small frames that were copied since the last call to the write, as one buffer. It is called
// before a large frame is added and before writing, which keeps the frames in order.
func (o *sendBuffer) closeScratch() {
	if len(o.scratch) > o.tail {
		o.vec = o.first.vec.Append(o.vec, o.scratch[o.tail:])
		o.tail = len(o.scratch)
	}
}

// flush writes the added bytes.
func (o *sendBuffer) flush() error {
	o.closeScratch()
	if o.size == 0 {
		return nil
	}
	o.bufs = o.vec
	_, err := tlsio.WriteBuffers(o.nc, &o.bufs)
	clear(o.vec)
	o.vec, o.scratch, o.tail, o.size = o.vec[:0], o.scratch[:0], 0, 0
	return err
}

// Enqueue notes that a producer's sender has messages for this connection; the writer later collects them with
// Sender.Take. Enqueue does not wake the writer, so Send must follow, unless the caller is Sender.Take itself.
func (c *Conn) Enqueue(s Sender) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.ready
	c.ready = append(before, s)
	if len(before) == cap(before) {
		clear(before) // the old array may be part of the send buffer, and would keep its sender alive
	}
}

// Send gets the request of an enqueued sender written. Normally it wakes writeLoop. If now is true and the connection
// is idle, the calling goroutine writes the request itself, which saves a switch of goroutines. That does not block:
// with no run unanswered, the socket buffer is empty.
func (c *Conn) Send(s Sender, now bool) {
	c.mu.Lock()
	now = now && c.canWriteInline(s)
	if now {
		c.writing = true
		c.wg.Add(1) // err is nil, so Join is not waiting yet
	}
	c.mu.Unlock()
	if !now {
		concurrent.Wake(c.wake)
		return
	}
	defer c.wg.Done()
	_, err := c.writeReady(InlineSize)
	c.releaseSendBuffer(err)
}

// canWriteInline reports whether the connection is idle, and s alone has something to write. The caller holds mu.
func (c *Conn) canWriteInline(s Sender) bool {
	idle := c.tcp && !c.writing && c.sent.runs == 0 && !c.unconfirmed
	if !idle {
		return false
	}
	alone := len(c.ready) == 1 && c.ready[0] == s && len(c.control) == 0
	return alone && c.err == nil
}

// acquireSendBuffer takes ownership of the send buffer. It returns false if an inline writer has it; that writer wakes
// writeLoop again if necessary.
func (c *Conn) acquireSendBuffer() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writing {
		return false
	}
	c.writing = true
	return true
}

// releaseSendBuffer gives up the send buffer. It fails the connection if err is not nil, and otherwise wakes
// writeLoop if more was queued meanwhile.
func (c *Conn) releaseSendBuffer(err error) {
	c.mu.Lock()
	c.writing = false
	more := len(c.ready)+len(c.control) > 0
	c.mu.Unlock()
	if err != nil {
		c.Fail(err)
	} else if more {
		concurrent.Wake(c.wake)
	}
}

// writeLoop writes control frames and runs whenever it is woken, until the connection ends. Data that is queued during
// one write is batched into the next.
func (c *Conn) writeLoop() {
	defer c.wg.Done()
	for {
		select {
		case <-c.wake:
		case <-c.closed:
			return
		}
		if !c.acquireSendBuffer() {
			continue
		}
		more, err := true, error(nil)
		for more && err == nil {
			more, err = c.writeReady(writeSize)
		}
		c.releaseSendBuffer(err)
		if err != nil {
			return
		}
	}
}

// writeReady writes what is queued: first the control frames, then one request from each sender that has messages. Each
// request has about limit bytes at most, so that the senders take turns. It returns false if nothing was queued. The
// caller owns the send buffer.
func (c *Conn) writeReady(limit int) (bool, error) {
	o := &c.out
	c.mu.Lock()
	if cap(o.control) > maxControlOut { // it held a large transaction
		o.control = nil
	}
	o.control, c.control, c.bulk = c.control, o.control[:0], 0
	o.ready, c.ready = c.ready, o.ready[:0]
	draining, over := c.draining, c.err != nil
	c.mu.Unlock()
	if over || len(o.control)+len(o.ready) == 0 {
		return false, nil
	}
	o.add(o.control)
	for _, s := range o.ready {
		if o.size >= writeSize {
			if err := c.flush(); err != nil {
				return false, err
			}
		}
		o.request = s.Take(o.request[:0], limit, draining)
		c.addRequest(s, o.request)
		clear(o.request)
	}
	err := c.flush()
	clear(o.ready)
	return true, err
}

// addRequest adds a sender's runs to the next write, and records them as waiting for an ACK. A run with durability none
// gets no ACK, so flush completes it instead. The largest waiting run is noted for uploadTime.
func (c *Conn) addRequest(s Sender, runs []*Run) {
	for _, r := range runs {
		r.sender = s
		c.out.addRun(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range runs {
		if c.unconfirmed = r.Level == protocol.LevelNone; c.unconfirmed {
			c.out.none = append(c.out.none, r)
			continue
		}
		if c.sent.runs == 0 || r.Size > c.largest {
			c.largest = r.Size
		}
		c.sent.add(r)
	}
}

// flush writes the collected bytes to the socket, and counts the write for keepAlive. Runs with durability none get no
// ACK, so they are returned to their senders as soon as they are written.
func (c *Conn) flush() error {
	c.writes.Add(1)
	if err := c.out.flush(); err != nil {
		return err
	}
	c.out.none = complete(c.out.none)
	return nil
}
