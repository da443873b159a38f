package wire

import (
	"bytes"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// read cuts frames and hands them to whom they are for, until the connection ends.
func (c *Conn) read() {
	defer c.wg.Done()
	for {
		f, err := c.cut.cut(c.runLeft)
		if c.damagedGrant(f, err) {
			if err = c.skipRun(len(f)); err == nil {
				continue
			}
		}
		if err == nil && f != nil {
			err = c.handle(f)
		}
		if err == nil && f == nil {
			c.handOver(false)
			err = c.cut.fill()
			c.reads.Add(1)
		}
		if err != nil {
			c.handOver(false)
			c.Fail(err)
			return
		}
	}
}

// damagedGrant tells whether, inside a run of a queue, what cut returned shows that no DATA frame begins where one must.
// The broker has read the first header of such a run itself, so a bad one there is not damage on its disk.
func (c *Conn) damagedGrant(f []byte, err error) bool {
	if c.runLeft == 0 || c.runLeft == c.run.RunBytes() || c.run.DeliverFlags()&protocol.DeliverLeases == 0 {
		return false
	}
	return err != nil || c.runLeft < protocol.HeaderSize || f != nil && (protocol.HeaderOf(f).Magic() != protocol.MagicData || len(f) > int(c.runLeft))
}

// skipRun discards the rest of a run, beginning with the taken bytes that were cut last. Ending the connection instead
// would also lose the runs that follow, and each of their messages an attempt.
func (c *Conn) skipRun(taken int) error {
	c.cut.pos -= taken
	c.handOver(false)
	if err := c.cut.skip(int(c.runLeft)); err != nil {
		return err
	}
	c.runLeft, c.piece.Short = 0, true
	c.handOver(true)
	return nil
}

// handle takes one frame. Its bytes are valid until the next fill, those of DATA as long as the
// chunk is held.
func (c *Conn) handle(f []byte) error {
	h := protocol.HeaderOf(f)
	if h.Magic() == protocol.MagicData {
		return c.data(f)
	}
	if c.runLeft != 0 {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("%v inside a DELIVER run, %d bytes before its end", h.Magic(), c.runLeft)}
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
		if id := h.Correlation(); id != 0 {
			c.growths.Store(id)
		}
		var pong protocol.Header
		pong.PutPing(protocol.MagicPong, h.Timestamp(), h.Correlation())
		c.Post(pong[:])
	case protocol.MagicPong:
		if k := c.answered(h.Correlation()); k != nil {
			k.finish(nil, nil)
		}
	default:
		if !h.Magic().Skippable() {
			return unexpected(f)
		}
	}
	return nil
}

// answered takes the call of a correlation number out of the table; nil when nobody waits.
func (c *Conn) answered(correlation uint64) *Call {
	c.mu.Lock()
	k := c.calls[correlation]
	delete(c.calls, correlation)
	c.mu.Unlock()
	return k
}

func (c *Conn) response(h *protocol.Header, payload []byte) error {
	err := refusal(h.Status(), payload)
	if h.Status() == protocol.NoQuorum {
		defer c.noQuorum(err)
	}
	if c.inbox != nil && h.Opcode() == protocol.OpGroupJoin && h.Correlation()&joinBit != 0 {
		c.handOver(false)
		c.put(Piece{Join: uint32(h.Correlation()), Push: bytes.Clone(payload), Err: err})
		return nil
	}
	if k := c.answered(h.Correlation()); k != nil {
		k.Pause, k.items = time.Duration(h.ThrottleMillis())*time.Millisecond, h.RecordCount()
		k.finish(append([]byte(nil), payload...), err)
		c.maybeDrained()
		return nil
	}
	subscribed := h.Opcode() == protocol.OpSubscribe || h.Opcode() == protocol.OpQueueSubscribe || h.Opcode() == protocol.OpPoolSubscribe || h.Opcode() == protocol.OpGroupSubscribe
	if c.inbox != nil && subscribed && h.Correlation()&subscriptionBit != 0 && err != nil {
		c.handOver(false)
		c.put(Piece{Sub: uint32(h.Correlation()), Err: err})
	}
	return nil // a response that nobody waits for any more
}

// ack answers the oldest run of a handle, or a part of it.
func (c *Conn) ack(h *protocol.Header, payload []byte) error {
	more := h.AckFlags()&protocol.AckMore != 0
	c.mu.Lock()
	r := c.sent.oldest(h.Handle(), !more)
	if r == nil {
		c.mu.Unlock()
		return nil // for a run of level none, which waits for nothing
	}
	if !more {
		c.unacked--
	}
	draining := c.draining // set by this goroutine only
	c.mu.Unlock()
	if err := r.answer(h, refusal(h.AckStatus(), payload)); err != nil || more {
		return err
	}
	if r.refused == nil {
		r.Line.Acked(r)
	} else {
		r.Line.Refused(r, r.refused)
	}
	if draining {
		c.maybeDrained()
	}
	return nil
}

// deliver begins a run of DATA frames.
func (c *Conn) deliver(h *protocol.Header, f []byte) error {
	if c.inbox == nil {
		return unexpected(f)
	}
	c.run, c.runLeft, c.table = *h, h.RunBytes(), nil
	if h.DeliverFlags()&(protocol.DeliverLeases|protocol.DeliverStatus) != 0 {
		c.table = bytes.Clone(f[protocol.HeaderSize+int(h.KeySize()):])
	}
	if c.runLeft == 0 {
		c.handOver(true)
	}
	return nil
}

// data adds a frame to the piece that is being gathered.
func (c *Conn) data(f []byte) error {
	if c.runLeft == 0 {
		return unexpected(f)
	}
	p := &c.piece
	if p.hold == nil {
		p.hold = c.cut.cur
		p.hold.refs.Add(1)
		p.Data = f[:len(f):len(f)]
	} else {
		end := c.cut.pos
		p.Data = c.cut.cur.buf[end-len(p.Data)-len(f) : end : end]
	}
	if c.runLeft -= uint32(len(f)); c.runLeft == 0 {
		c.handOver(true)
	}
	return nil
}

// handOver gives what was gathered to the reader. A piece never spans two chunks: it is handed
// over before more is read.
func (c *Conn) handOver(last bool) {
	p := &c.piece
	if p.hold == nil && c.table == nil && !last {
		return
	}
	p.Table, c.table = c.table, nil
	p.Sub, p.Flags, p.End, p.Last = c.run.Subscription(), c.run.DeliverFlags(), c.run.Offset(), last
	c.put(*p)
	*p = Piece{}
}

func (c *Conn) put(p Piece) {
	p.Via = c.via
	c.inbox.put(p, c.gone, &c.waiting)
}

// goAway stops sending: the connection ends when what is in flight was answered and nobody keeps it, or when
// the drain time is over.
func (c *Conn) goAway(f []byte) {
	h := protocol.HeaderOf(f)
	why := goAwayError(f)
	c.peer.Log.Info("broker is going away", "addr", c.addr, "why", why, "drain_ms", h.DrainMillis())
	c.leave(why, time.Duration(h.DrainMillis())*time.Millisecond)
}

// leave drains the connection for at most limit.
func (c *Conn) leave(why error, limit time.Duration) {
	c.mu.Lock()
	c.draining, c.why = true, why
	c.mu.Unlock()
	select {
	case c.drain <- limit:
	default: // said twice
	}
	if c.inbox != nil {
		Signal(c.inbox.Wake)
	}
	c.maybeDrained()
}

// Leaving tells that the broker said GOAWAY: everything that it delivered before was put into the inbox, and
// nothing follows.
func (c *Conn) Leaving() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.draining
}

// Keep has the connection stay behind a GOAWAY, as long as the drain time allows, until Keep(false): there will be
// something to say about what was delivered.
func (c *Conn) Keep(on bool) {
	c.mu.Lock()
	c.kept = on
	c.mu.Unlock()
	if !on {
		c.maybeDrained()
	}
}

// maybeDrained ends a draining connection that has nothing left to wait for.
func (c *Conn) maybeDrained() {
	c.mu.Lock()
	over, why := c.draining && !c.kept && c.unacked == 0 && len(c.calls) == 0, c.why
	c.mu.Unlock()
	if over {
		c.Fail(why)
	}
}
