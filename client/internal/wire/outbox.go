package wire

import (
	"net"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	writeSize   = 1 << 20  // bytes after which the outbox is flushed
	scratchSize = 64 << 10 // bytes; small frames are copied together so that they share an iovec
	smallFrame  = 2 << 10  // bytes
	maxVec      = 1024     // buffers of one writev
)

// outbox collects the buffers of one write. Small frames are copied, and large ones are written in place.
//
// Ownership: the goroutine that set Conn.writing. Added bytes must stay unchanged until flush returns.
type outbox struct {
	nc      net.Conn
	scratch []byte
	tail    int // start of the scratch bytes that no buffer of vec covers yet
	vec     [][]byte
	bufs    net.Buffers // a field so that WriteTo does not move it to the heap
	size    int

	control []byte // swapped with Conn.control
	ready   []Line // swapped with Conn.ready
	none    []*Run // runs of level none, which complete when they are written

	first struct { // initial storage of the slices; see Slot
		ready   [2][1]Line
		vec     Slot[[]byte]
		scratch [256]byte
	}
}

// init binds o to nc, and returns the initial buffer for Conn.ready.
func (o *outbox) init(nc net.Conn) []Line {
	o.nc, o.scratch, o.ready = nc, o.first.scratch[:0], o.first.ready[0][:0]
	return o.first.ready[1][:0]
}

// add appends b to the next write. It flushes first if the outbox is full.
func (o *outbox) add(b []byte) error {
	if len(o.vec) >= maxVec-2 || len(b) <= smallFrame && len(o.scratch)+len(b) > scratchSize {
		if err := o.flush(); err != nil {
			return err
		}
	}
	o.size += len(b)
	if len(b) <= smallFrame {
		o.scratch = append(o.scratch, b...) // if scratch is reallocated, vec still refers to the old bytes
		return nil
	}
	o.closeScratch()
	o.vec = o.first.vec.Append(o.vec, b)
	return nil
}

// closeScratch appends to vec the scratch bytes that it does not cover yet.
func (o *outbox) closeScratch() {
	if len(o.scratch) > o.tail {
		o.vec = o.first.vec.Append(o.vec, o.scratch[o.tail:])
		o.tail = len(o.scratch)
	}
}

// flush writes the added bytes.
func (o *outbox) flush() error {
	o.closeScratch()
	if o.size == 0 {
		return nil
	}
	var err error
	if len(o.vec) == 1 {
		_, err = o.nc.Write(o.vec[0])
	} else {
		o.bufs = o.vec
		_, err = o.bufs.WriteTo(o.nc)
	}
	clear(o.vec)
	o.vec, o.scratch, o.tail, o.size = o.vec[:0], o.scratch[:0], 0, 0
	return err
}

// Enqueue adds a line to the ready list. If now is true and the connection is idle, the caller writes the run inline,
// which saves a goroutine switch. With no run unanswered, the socket buffer is empty and accepts the run at once.
func (c *Conn) Enqueue(l Line, now bool) {
	c.mu.Lock()
	before := c.ready
	c.ready = append(before, l)
	if len(before) == cap(before) {
		clear(before) // the old array may be part of the outbox, and would keep its line alive
	}
	now = now && c.tcp && !c.writing && c.unacked == 0 && len(c.ready) == 1 && len(c.control) == 0 && c.err == nil
	if now {
		c.writing = true
		c.wg.Add(1) // err is nil, so Join is not waiting yet
	}
	c.mu.Unlock()
	if !now {
		Signal(c.wake)
		return
	}
	defer c.wg.Done()
	_, err := c.writeReady()
	c.releaseOutbox(err)
}

// acquireOutbox takes ownership of the outbox. It returns false if an inline writer has it; that writer wakes
// writeLoop again if necessary.
func (c *Conn) acquireOutbox() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writing {
		return false
	}
	c.writing = true
	return true
}

// releaseOutbox gives up the outbox. It fails the connection if err is not nil, and otherwise wakes writeLoop if more
// was queued meanwhile.
func (c *Conn) releaseOutbox(err error) {
	c.mu.Lock()
	c.writing = false
	more := len(c.ready)+len(c.control) > 0
	c.mu.Unlock()
	if err != nil {
		c.Fail(err)
	} else if more {
		Signal(c.wake)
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
		if !c.acquireOutbox() {
			continue
		}
		more, err := true, error(nil)
		for more && err == nil {
			more, err = c.writeReady()
		}
		c.releaseOutbox(err)
		if err != nil {
			return
		}
	}
}

// writeReady writes the control frames and one run of each ready line. It returns false if nothing was queued.
func (c *Conn) writeReady() (bool, error) {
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
	if err := o.add(o.control); err != nil {
		return false, err
	}
	for _, l := range o.ready {
		r, more := l.Take(c, draining)
		if more { // in the next round, so that control frames and other lines are not starved
			c.Enqueue(l, false)
		}
		if r == nil {
			continue
		}
		if err := c.send(r); err != nil {
			return false, err
		}
	}
	err := c.flush()
	clear(o.ready)
	return true, err
}

// send adds a run to the outbox, and records it as in flight unless its level is none.
func (c *Conn) send(r *Run) error {
	c.mu.Lock()
	c.lastRun++
	if r.Level != protocol.LevelNone {
		c.sent.add(r)
		if c.unacked == 0 || r.Size > c.largest {
			c.largest = r.Size
		}
		c.unacked++
	}
	r.header.PutProduce(r.Level, r.Handle, c.lastRun, uint32(r.Size))
	r.header.SetRunFlags(r.Flags)
	c.mu.Unlock()
	if r.Level == protocol.LevelNone {
		c.out.none = append(c.out.none, r)
	}
	if err := c.out.add(r.header[:]); err != nil {
		return err
	}
	for _, f := range r.Frames {
		if err := c.out.add(f); err != nil {
			return err
		}
	}
	if c.out.size >= writeSize {
		return c.flush()
	}
	return nil
}

// flush writes the outbox, and completes the runs of level none.
func (c *Conn) flush() error {
	c.writes.Add(1)
	if err := c.out.flush(); err != nil {
		return err
	}
	for _, r := range c.out.none {
		r.Line.Written(r)
	}
	clear(c.out.none)
	c.out.none = c.out.none[:0]
	return nil
}
