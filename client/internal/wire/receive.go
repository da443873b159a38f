package wire

import (
	"bytes"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file is the reading side of a connection. A run is consecutive frames of messages for one partition: a
// producer's run is answered by an ACK, and a consumer's run follows a DELIVER header. A consumer gets each run through
// its Inbox, in one or more pieces.

// readLoop reads and dispatches frames until the connection ends. Before each read from the socket it passes on the
// ACKs and deliveries that it has collected, so that they are handled in batches but never wait for more input.
func (c *Conn) readLoop() {
	defer c.wg.Done()
	for {
		// Inside a DELIVER run, first take the data frames that have arrived completely.
		if c.runLeft > 0 {
			c.data(c.frames.nextData(c.runLeft))
		}
		f, err := c.frames.next(c.runLeft)
		if c.damagedGrant(f, err) {
			if err = c.skipRun(len(f)); err == nil {
				continue
			}
		}
		if err == nil && f != nil {
			err = c.handle(f)
		}
		// No complete frame is left, so pass on what was collected and read from the socket.
		if err == nil && f == nil {
			c.completeRuns()
			c.emitPiece(false)
			err = c.frames.fill()
			c.reads.Add(1)
		}
		if err != nil {
			c.completeRuns()
			c.emitPiece(false)
			c.Fail(err)
			return
		}
	}
}

// damagedGrant reports whether a queue's run has a damaged frame header here. f and err are the result of
// frameReader.next. The broker sends stored frames without checking each, so damage on its disk can arrive in the
// middle of a run. It has read the run's first header itself, so a bad header there is a protocol error instead.
func (c *Conn) damagedGrant(f []byte, err error) bool {
	// Only frames after the first in a run with leases qualify.
	if c.runLeft == 0 || c.runLeft == c.run.RunBytes() || c.run.DeliverFlags()&protocol.DeliverLeases == 0 {
		return false
	}
	return err != nil || c.runLeft < protocol.HeaderSize || f != nil && (protocol.HeaderOf(f).Magic() != protocol.MagicData || len(f) > int(c.runLeft))
}

// skipRun discards the rest of a run, including the taken bytes that frameReader.next returned last. Closing the
// connection instead would also lose the following runs, and cost each of their messages an attempt.
func (c *Conn) skipRun(taken int) error {
	c.frames.pos -= taken
	c.emitPiece(false)
	if err := c.frames.skip(int(c.runLeft)); err != nil {
		return err
	}
	c.runLeft, c.piece.Short = 0, true
	c.emitPiece(true)
	return nil
}

// handle dispatches one frame. Its bytes are valid until the next fill, or for DATA while the chunk is referenced.
func (c *Conn) handle(f []byte) error {
	h := protocol.HeaderOf(f)
	if h.Magic() == protocol.MagicData {
		if c.runLeft == 0 {
			return unexpected(f)
		}
		c.data(f)
		return nil
	}
	if c.runLeft != 0 {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("%v inside a DELIVER run, %d bytes before its end", h.Magic(), c.runLeft)}
	}
	if h.Magic() != protocol.MagicAck {
		// Complete the acknowledged runs first, so that senders see events in the order of the stream.
		c.completeRuns()
	}
	switch h.Magic() {
	case protocol.MagicResponse:
		return c.response(h, f[protocol.HeaderSize+int(h.KeySize()):])
	case protocol.MagicAck:
		return c.ack(h, f[protocol.HeaderSize+int(h.KeySize()):])
	case protocol.MagicDeliver:
		return c.deliver(h, f)
	case protocol.MagicGoAway:
		c.goAway(f)
	case protocol.MagicPing:
		if id := h.Correlation(); id != 0 { // such a ping announces new partitions; see Growth
			c.growths.Store(id)
		}
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		c.Post(pong[:])
	case protocol.MagicPong:
		if k := c.takeCall(h.Correlation()); k != nil {
			k.finish(nil, nil)
		}
	default:
		if !h.Magic().Skippable() { // a newer broker may send frames that are marked as safe to ignore
			return unexpected(f)
		}
	}
	return nil
}

// takeCall removes and returns the pending call with a correlation number, or nil.
func (c *Conn) takeCall(correlation uint64) *Call {
	c.mu.Lock()
	k := c.calls[correlation]
	delete(c.calls, correlation)
	c.mu.Unlock()
	return k
}

// response passes a RESPONSE frame to whoever waits for it. That is usually a Call. Responses to GROUP_JOIN, and errors
// that end an established subscription, go to the inbox instead, in order with the deliveries.
func (c *Conn) response(h *protocol.Header, payload []byte) error {
	err := refusal(h.Status(), payload)
	if h.Status() == protocol.NoQuorum {
		defer c.noQuorum(err) // this node may be cut off, so try another
	}
	if c.inbox != nil && h.Opcode() == protocol.OpGroupJoin && h.Correlation()&joinBit != 0 {
		c.emitPiece(false)
		c.put(Piece{Join: uint32(h.Correlation()), Push: bytes.Clone(payload), Err: err})
		return nil
	}
	if k := c.takeCall(h.Correlation()); k != nil {
		k.Pause, k.items = time.Duration(h.ThrottleMillis())*time.Millisecond, h.RecordCount()
		k.finish(append([]byte(nil), payload...), err)
		c.maybeDrained()
		return nil
	}
	ofSubscription := h.Opcode() == protocol.OpSubscribe || h.Opcode() == protocol.OpQueueSubscribe || h.Opcode() == protocol.OpPoolSubscribe || h.Opcode() == protocol.OpGroupSubscribe
	if c.inbox != nil && ofSubscription && h.Correlation()&subscriptionBit != 0 && err != nil {
		c.emitPiece(false)
		c.put(Piece{Sub: uint32(h.Correlation()), Err: err})
	}
	// Any other response is dropped, because its caller no longer waits.
	return nil
}

// ack applies an ACK to the oldest unanswered run of its handle, since the broker answers a handle's runs in order.
// AckMore means that more ACKs follow for the same run. After the last one the run waits in c.answered, so that
// completeRuns can return many runs at once.
func (c *Conn) ack(h *protocol.Header, payload []byte) error {
	more := h.AckFlags()&protocol.AckMore != 0
	c.mu.Lock()
	r := c.sent.oldest(h.Handle(), !more)
	c.mu.Unlock()
	if r == nil {
		return nil // for a run of level none, which is not tracked
	}
	if err := r.answer(h, payload); err != nil || more {
		return err
	}
	c.answered = append(c.answered, r)
	return nil
}

// completeRuns returns the answered runs to their senders.
func (c *Conn) completeRuns() {
	if len(c.answered) > 0 {
		c.answered = complete(c.answered)
		c.maybeDrained()
	}
}

// deliver handles a DELIVER header, which announces a run of DATA frames for one subscription. It copies the header's
// payload (a queue's leases, or a status), because the read buffer may be reused before the consumer sees it. A run
// without frames goes to the consumer at once.
func (c *Conn) deliver(h *protocol.Header, f []byte) error {
	if c.inbox == nil {
		return unexpected(f)
	}
	c.run, c.runLeft, c.table = *h, h.RunBytes(), nil
	if h.DeliverFlags()&(protocol.DeliverLeases|protocol.DeliverStatus) != 0 {
		c.table = bytes.Clone(f[protocol.HeaderSize+int(h.KeySize()):])
	}
	if c.runLeft == 0 {
		c.emitPiece(true)
	}
	return nil
}

// data adds the DATA frames that were read last to the piece that is being assembled for the consumer. The frames are
// adjacent in the read buffer, so the piece only grows its slice, and holds a reference to that buffer. At the end of
// the run the piece is emitted.
func (c *Conn) data(f []byte) {
	if len(f) == 0 {
		return
	}
	p := &c.piece
	if p.chunk == nil {
		p.chunk = c.frames.cur
		p.chunk.refs.Add(1)
		p.Data = f[:len(f):len(f)]
	} else {
		end := c.frames.pos
		p.Data = c.frames.cur.buf[end-len(p.Data)-len(f) : end : end]
	}
	if c.runLeft -= uint32(len(f)); c.runLeft == 0 {
		c.emitPiece(true)
	}
}

// emitPiece passes the frames that were collected so far to the consumer's inbox. last says that they end the DELIVER
// run; only then is an empty piece passed on. It is called before every read from the socket, so a piece never spans
// two read buffers.
func (c *Conn) emitPiece(last bool) {
	p := &c.piece
	if p.chunk == nil && c.table == nil && !last {
		return
	}
	p.Table, c.table = c.table, nil
	p.Sub, p.Flags, p.End, p.Last = c.run.Subscription(), c.run.DeliverFlags(), c.run.Offset(), last
	// Checksums are computed on whichever core has time: here if the consumer lags, and otherwise by the consumer. A
	// queue's runs are small, and its consumer checks them itself.
	if p.Flags&protocol.DeliverLeases == 0 && c.frames.pool.backedUp() {
		p.verify()
	}
	c.put(*p)
	*p = Piece{}
}

// put passes a piece to the consumer, marked with the connection that it came from. It blocks while the inbox is full.
func (c *Conn) put(p Piece) {
	p.Via = c.via
	c.inbox.put(p, c.closed, &c.waiting)
}

// goAway handles GOAWAY, with which a broker announces that it will close the connection. The connection sends no more
// messages, and waits for outstanding answers for as long as the broker allows.
func (c *Conn) goAway(f []byte) {
	h := protocol.HeaderOf(f)
	why := goAwayError(f)
	c.peer.Log.Info("broker is going away", "addr", c.addr, "why", why, "drain_ms", h.DrainMillis())
	c.startDrain(why, time.Duration(h.DrainMillis())*time.Millisecond)
}

// startDrain stops sending runs. The connection closes when nothing is unanswered and Keep is off, or after limit.
func (c *Conn) startDrain(why error, limit time.Duration) {
	c.mu.Lock()
	c.draining, c.drainErr = true, why
	c.mu.Unlock()
	select {
	case c.drain <- limit:
	default: // a timeout is already pending
	}
	if c.inbox != nil {
		concurrent.Wake(c.inbox.Wake)
	}
	c.maybeDrained()
}

// Leaving reports whether the broker has sent GOAWAY. All earlier deliveries are then in the inbox, and no more
// follow.
func (c *Conn) Leaving() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.draining
}

// LeavingReason returns the error in the broker's GOAWAY, or nil if it has sent none.
func (c *Conn) LeavingReason() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.drainErr
}

// Keep(true) keeps the connection open after GOAWAY, so that the consumer can still settle or commit its deliveries.
// That lasts until Keep(false) or the drain timeout.
func (c *Conn) Keep(on bool) {
	c.mu.Lock()
	c.kept = on
	c.mu.Unlock()
	if !on {
		c.maybeDrained()
	}
}

// maybeDrained ends a draining connection that has nothing left to wait for. A connection drains when it takes no new
// requests, as after GOAWAY. It then waits for ACKs and responses, and for a consumer that has called Keep.
func (c *Conn) maybeDrained() {
	c.mu.Lock()
	over, why := c.draining && !c.kept && c.sent.runs == 0 && len(c.calls) == 0, c.drainErr
	c.mu.Unlock()
	if over {
		c.Fail(why)
	}
}
