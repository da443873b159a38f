package server

import (
	"context"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxPending           = 1 << 20 // bytes of unsent control frames at which the reader stops reading
	maxUnacked           = 16384   // unanswered runs and SETTLEs at which the reader stops reading
	maxUnackedOverBudget = 64      // replaces maxUnacked while the memory budget is exhausted
	flushThreshold       = 1 << 18 // bytes of unsent control frames at which the reader flushes between two requests
)

// sendBuffer holds a connection's outgoing control frames and the subscriptions that are ready to deliver. Its lock is
// never held during a write.
//
// The goroutine that sets owned has exclusive use of the socket's write side and of the delivery state, until it calls
// releaseWriteSide or hands over to a forwarder.
type sendBuffer struct {
	spares *spares // immutable

	mu   sync.Mutex
	room sync.Cond // on mu; signalled when frames or acks leave, the write side is released, or the send buffer closes

	// guarded by mu
	pending        []byte        // complete control frames, in order; a buffer from spares, nil when empty
	readyHead      *subscription // FIFO of subscriptions that may have something to deliver
	readyTail      *subscription
	oldest, newest *handle // ends of the list of handles whose acks wait for durability
	unacked        int     // unanswered runs, SETTLEs, COMMIT items and transactions
	chunks         int     // ackChunks charged to the memory budget
	owned          bool    // a goroutine owns the write side
	delivers       bool    // a subscription was ready when the write loop was started; that loop reads it without mu
	draining       bool    // deliveries have stopped
	finishing      bool    // send pending, then shut down the write side
	closed         bool    // nothing more is sent
	subs           map[uint32]*subscription
	noSpace        map[uint32]*protocol.Error // queue subscriptions that a full disk ended, for their late SETTLEs; at most Limits.Subscriptions
	cancel         context.CancelFunc         // cancels the request that the reader is blocked in; nil = none
	background     backgroundRequests
}

func (o *sendBuffer) init(s *spares) { o.spares, o.room.L = s, &o.mu }

// pendingBuffer returns pending for the caller to append to, taking a spare buffer if needed; mu is held.
func (o *sendBuffer) pendingBuffer() []byte {
	if o.pending == nil {
		o.pending = o.spares.frameBuffer()
	}
	return o.pending
}

// add appends a control frame without payload to pending; mu is held.
func (o *sendBuffer) add(h *protocol.Header) {
	if !o.closed {
		o.pending = append(o.pendingBuffer(), h[:]...)
	}
}

// enqueue puts s at the end of the list of subscriptions that may have something to deliver; mu is held. It does
// nothing if s is listed already or has ended, or if the connection has stopped delivering.
func (o *sendBuffer) enqueue(s *subscription) {
	if s.queued || s.removed || o.closed || o.finishing || o.draining {
		return
	}
	s.queued, s.next = true, nil
	if o.readyTail == nil {
		o.readyHead = s
	} else {
		o.readyTail.next = s
	}
	o.readyTail = s
}

// dequeue removes and returns the head of the ready list, or nil; mu is held.
func (o *sendBuffer) dequeue() *subscription {
	s := o.readyHead
	if s == nil {
		return nil
	}
	if o.readyHead = s.next; o.readyHead == nil {
		o.readyTail = nil
	}
	s.queued, s.next = false, nil
	return s
}

// hasWork reports whether there is something to write; mu is held.
func (o *sendBuffer) hasWork() bool {
	return !o.closed && (len(o.pending) > 0 || o.readyHead != nil || o.finishing)
}

// takePending detaches the pending frames; mu is held. The caller returns the buffer to spares.
func (o *sendBuffer) takePending() []byte {
	buf := o.pending
	o.pending = nil
	return buf
}

// kick starts the write loop if there is something to write and the write side has no owner.
func (c *conn) kick() {
	c.out.mu.Lock()
	c.startWriteLoop()
	c.out.mu.Unlock()
}

// startWriteLoop is kick for a caller that holds mu. It starts no goroutine if the output can be handed directly to a
// client in this process.
func (c *conn) startWriteLoop() {
	if c.out.owned || !c.out.hasWork() && c.sending.sub == nil || c.writeInProcess() {
		return
	}
	c.out.owned = true
	c.writers.Add(1)
	c.server.counts.writeLoops.Add(1)
	c.out.delivers = c.out.readyHead != nil
	go c.writeLoopFunc()
}

// releaseWriteSide gives up the write side. A write loop takes it if there is more to write, otherwise a waiting
// forwarder; mu is held.
func (c *conn) releaseWriteSide() {
	c.out.owned = false
	c.out.room.Signal()
	c.startWriteLoop()
	if !c.out.owned {
		c.out.owned = c.handOverToForwarder()
	}
}

// flush sends the pending control frames. If nothing else is going on, the caller writes them itself, which saves
// starting a goroutine, but may block on the peer. If another goroutine is writing, that one sends them. If deliveries
// are ready or the connection is closing, a write loop is started for all of it.
func (c *conn) flush() {
	o := &c.out
	o.mu.Lock()
	if o.owned || !o.hasWork() {
		o.mu.Unlock()
		return
	}
	if o.readyHead != nil || o.finishing {
		c.startWriteLoop()
		o.mu.Unlock()
		return
	}
	o.owned = true
	buf := o.takePending()
	o.mu.Unlock()

	err := c.sock.Write(buf)
	o.spares.keepFrameBuffer(buf)

	o.mu.Lock()
	c.releaseWriteSide()
	o.mu.Unlock()
	if err != nil {
		c.abort(err)
	}
}

// flushNow is flush for a goroutine that must not wait for the peer, such as a publish loop or the watchdog. It writes
// what the socket accepts at once, and leaves the rest to a write loop.
func (c *conn) flushNow() {
	o := &c.out
	o.mu.Lock()
	if o.owned || !o.hasWork() || o.readyHead != nil || o.finishing || !c.canWriteNow() {
		c.startWriteLoop()
		o.mu.Unlock()
		return
	}
	o.owned = true
	c.writers.Add(1)
	defer c.writers.Done()
	buf := o.takePending()
	o.mu.Unlock()

	n, err := c.writeNow(buf)
	if err != nil {
		c.abort(err)
	}

	o.mu.Lock()
	if n < len(buf) && !o.closed {
		o.pending = slices.Insert(o.pendingBuffer(), 0, buf[n:]...)
	}
	c.releaseWriteSide()
	o.mu.Unlock()
	o.spares.keepFrameBuffer(buf)
}

// writeLoop is the connection's writer goroutine. It owns the write side until nothing is left to write. Each iteration
// sends the rest of a partly written run, the pending control frames, and one run of the next ready subscription.
func (c *conn) writeLoop() {
	defer c.writers.Done()
	o := &c.out
	for first := true; ; first = false {
		if err := c.sendRest(); err != nil {
			c.abort(err)
		}
		o.mu.Lock()
		if !o.hasWork() {
			c.releaseWriteSide()
			o.mu.Unlock()
			return
		}
		// Forwarders and the write loop take turns, so after one iteration a waiting forwarder gets the write side.
		if !first && c.handOverToForwarder() {
			o.mu.Unlock()
			return
		}
		buf := o.takePending()
		finish := o.finishing
		var s *subscription
		// A connection that is closing sends its pending frames, but no further delivery.
		if !finish {
			s = o.dequeue()
		}
		o.room.Signal()
		o.mu.Unlock()

		err := c.sock.Write(buf)
		o.spares.keepFrameBuffer(buf)
		if err == nil && s != nil {
			err = c.deliver(s)
		}
		if err == nil && finish {
			err = c.finishWrites()
		}
		if err != nil {
			c.abort(err)
		}
	}
}

// finishWrites completes a graceful close by shutting down the socket's write side. If more frames were queued
// meanwhile it does nothing, and the write loop calls it again after sending them. Only the owner of the write side
// calls it.
func (c *conn) finishWrites() error {
	o := &c.out
	o.mu.Lock()
	more := len(o.pending) > 0
	if !more {
		o.closed = true
	}
	o.mu.Unlock()
	if more {
		return nil
	}
	return c.sock.CloseWrite()
}

// finish starts a graceful close: deliveries stop, the pending frames are sent, and the write side is shut down.
func (c *conn) finish() {
	o := &c.out
	o.mu.Lock()
	o.finishing = true
	o.stopDeliveries()
	c.startWriteLoop()
	o.mu.Unlock()
}

// stopDeliveries empties the ready list and keeps it empty. A delivery in progress completes; mu is held.
func (o *sendBuffer) stopDeliveries() {
	o.draining = true
	o.readyHead, o.readyTail = nil, nil
}

// flushIfLarge flushes the pending frames once they reach flushThreshold, and applies backpressure. Small requests can
// have large responses, so one read could otherwise queue too much.
//
// Errors: net.ErrClosed if the connection is closing.
func (c *conn) flushIfLarge() error {
	c.out.mu.Lock()
	n := len(c.out.pending)
	c.out.mu.Unlock()
	if n < flushThreshold {
		return nil
	}
	c.flush()
	if !c.awaitRoom() {
		return c.exitReader()
	}
	return nil
}

// awaitRoom applies backpressure: it blocks the reader while too many bytes are unsent or too many acks are
// outstanding. It returns false if the connection is closing.
func (c *conn) awaitRoom() bool {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.closed && !o.finishing && c.congested() {
		c.server.counts.throttled.Add(1)
		o.room.Wait()
	}
	return !o.closed && !o.finishing
}

// hasRoom reports whether awaitRoom would return true at once.
func (c *conn) hasRoom() bool {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.closed && !o.finishing && !c.congested()
}

// congested reports whether the reader must stop reading, because too much output is unsent or too many acks are
// outstanding; mu is held. The limit on acks is far lower while the memory budget is exhausted.
func (c *conn) congested() bool {
	o := &c.out
	return len(o.pending) > maxPending || o.unacked > maxUnacked || o.unacked > maxUnackedOverBudget && c.server.buffers.Over()
}

// growAndWriteLoop is writeLoop for a new goroutine. A write of crypto/tls outgrows the smallest stack once, and a
// delivery twice.
func (c *conn) growAndWriteLoop() {
	switch {
	case c.out.delivers:
		concurrent.GrowStackTo8KiB()
	case c.encrypted():
		concurrent.GrowStackTo4KiB()
	}
	c.writeLoop()
}
