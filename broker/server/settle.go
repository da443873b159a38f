package server

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// maxSettles is the number of items at which a subscription's settleBatch is applied early.
const maxSettles = 1024

// settleBatch holds the SETTLEs of the current read for one queue subscription. They are applied with one call, and
// answered individually.
//
//	requests | 7 .. 2 | 8 .. 3 | 9 ...... 6 |   correlation .. end
//	items    | a   b  |   c    | d   e   f  |   passed to the consumer together
//	refused        1                      5     indexes into items, ascending
//
// Bounds: maxSettles items, plus those of one more SETTLE.
type settleBatch struct {
	items    []protocol.SettleItem
	requests []settleRequest
	reply    protocol.SettleReply
}

// settleRequest is one SETTLE of a batch.
type settleRequest struct {
	correlation uint64
	end         int // index after its last item in settleBatch.items
}

// settle handles a SETTLE request by adding its items to the batch of its queue subscription. applyBatches later
// applies all SETTLEs of one socket read together, which costs one log record per queue. If a batch or the number of
// batches is at its limit, the earlier ones are applied first.
func (c *conn) settle(correlation uint64, args []byte) error {
	c.server.counts.requests.Add(1)
	// Options.Refuse lets tests inject refusals.
	if refuse := c.server.options.Refuse; refuse != nil {
		if err := refuse("SETTLE"); err != nil {
			return c.queueSettleError(correlation, err)
		}
	}
	c.lastOpcode.Store(uint32(protocol.OpSettle))
	s := c.queueOf(args)
	if s == nil {
		return c.refuseSettle(correlation, args)
	}
	q := s.queue
	batchFull := q.settles != nil && len(q.settles.items) >= maxSettles
	tooManyBatches := q.settles == nil && len(c.settling) >= maxSettling
	if batchFull || tooManyBatches {
		c.applyBatches()
		if err := c.flushIfLarge(); err != nil {
			return err
		}
	}
	if q.settles == nil {
		q.settles = c.server.spares.settleBatch()
		c.settling = append(c.settling, s)
	}
	b := q.settles
	// Decode into the spare capacity of the batch, if it has any.
	m := protocol.Settle{Items: b.items[len(b.items):]}
	if err := m.Decode(args); err != nil {
		return c.refuseSettle(correlation, args)
	}
	b.items = append(b.items, m.Items...)
	b.requests = append(b.requests, settleRequest{correlation, len(b.items)})
	// A later run on this handle must first apply these SETTLEs; see produce.
	s.handle.settles++
	return nil
}

// queueOf returns the queue subscription that a SETTLE names, or nil. A subscription counts even after UNSUBSCRIBE,
// because the client may still settle the messages that it has.
func (c *conn) queueOf(args []byte) *subscription {
	if len(args) < 4 {
		return nil
	}
	id := binary.BigEndian.Uint32(args)
	for _, s := range c.settling { // checked first, because it needs no lock
		if s.id == id {
			return s
		}
	}
	c.out.mu.Lock()
	s := c.out.subs[id]
	c.out.mu.Unlock()
	if s == nil {
		return c.unsubscribed[id]
	}
	if s.queue == nil {
		return nil
	}
	return s
}

// refuseSettle refuses a SETTLE that is malformed or names no queue subscription. If the broker itself may have ended
// the subscription, because of a leader change or a full disk, the client gets that cause instead.
func (c *conn) refuseSettle(correlation uint64, args []byte) error {
	var m protocol.Settle
	err := m.Decode(args)
	if err == nil {
		err = &protocol.Error{Code: protocol.UnknownSubscription, Detail: fmt.Sprintf("the connection has no queue subscription %d", m.Subscription)}
		if c.cluster != nil && (c.cluster.lostLeader.Load() || c.cluster.Deposed()) { // a leader change may have ended the subscription while the SETTLE was in flight
			err = errLeaderChanged
		}
		c.out.mu.Lock()
		if cause := c.out.noSpace[m.Subscription]; cause != nil {
			err = cause
		}
		c.out.mu.Unlock()
	}
	return c.queueSettleError(correlation, err)
}

// queueSettleError queues an error response to a SETTLE, and counts it. It first applies the publishes and SETTLEs that
// were read earlier, so that they are not answered after this later request.
func (c *conn) queueSettleError(correlation uint64, err error) error {
	c.applyBatches()
	c.server.counts.refusedRequests.Add(1)
	c.server.options.Meters.Request(protocol.OpSettle, code.Of(err).Code, -1)
	c.out.mu.Lock()
	c.out.putError(protocol.OpSettle, correlation, code.Of(err))
	c.out.mu.Unlock()
	return c.flushIfLarge()
}

// applySettles applies the SETTLEs of the current read, with one call per queue subscription.
func (c *conn) applySettles() {
	c.prepareSettles()
	for i, s := range c.settling {
		s.applySettles()
		c.settling[i] = nil
	}
	c.settling = c.settling[:0]
}

// applySettles passes the subscription's batched SETTLEs to its consumer in one call, and queues a reply to each. In a
// cluster or a durable topic, the replies wait until the log record of the settlement is durable.
func (s *subscription) applySettles() {
	b, d := s.queue.settles, s.handle
	s.queue.settles, d.settles = nil, 0
	// target is the log index that must be durable before the replies are sent, or 0.
	var target uint64
	var failed *protocol.Error
	if len(b.items) > 0 {
		index, err := s.queue.consumer.Settle(b.items, &b.reply)
		if failed = code.Of(err); failed != nil {
			s.conn.server.counts.refusedRequests.Add(uint64(len(b.requests)))
			for range b.requests {
				s.conn.server.options.Meters.Request(protocol.OpSettle, failed.Code, -1)
			}
		} else if s.conn.cluster != nil || s.part.Topic().Settings().Durable() {
			target = index
		}
		// A former leader would report a valid lease as lost, so refusals need a confirmed leadership. Without it they
		// become NOT_LEADER. The connection stays open, or the replies for the accepted items would be lost.
		if failed == nil && len(b.reply.Refused) > 0 {
			if s.conn.barrier(s.part) != nil {
				for i := range b.reply.Refused {
					b.reply.Refused[i].Status, b.reply.Refused[i].Detail = protocol.NotLeader, ""
				}
			}
		}
	}
	if failed == nil {
		s.conn.server.options.Meters.Answered(protocol.OpSettle, len(b.requests))
		// Settling dead letters removes them, which the audit log records.
		if partition.HoldsLetters(s.queue.consumer) {
			s.conn.session().AuditLetters(s.part.Topic().Name(), s.part.Number(), b.items, b.reply.Refused, s.conn.peer())
		}
	}
	wait := d.queueSettleReplies(b, target, failed)
	s.conn.server.spares.keepSettles(b)
	if wait {
		d.sendDue()
	}
}

// queueSettleReplies queues the reply to each SETTLE of b, with the refusals of its own items. The replies wait for log
// index target. failed, if set, refuses all of them. The result reports whether the caller must call sendDue.
func (d *handle) queueSettleReplies(b *settleBatch, target uint64, failed *protocol.Error) bool {
	o := &d.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	first, refused := 0, b.reply.Refused
	for _, r := range b.requests {
		a := ack{kind: ackSettle, sequence: r.correlation, awaits: target, refused: failed}
		n := 0
		for n < len(refused) && int(refused[n].Item) < r.end {
			n++
		}
		if n > 0 {
			a.reply = replyOf(refused[:n], first)
			refused = refused[n:]
		}
		d.acks.add(o, d, a)
		first = r.end
	}
	if len(refused) != 0 {
		panic("server: refused items are not in the order of the items")
	}
	return d.acks.startWaiting()
}

// replyOf builds the reply to one SETTLE from the refusals of its items. Those are numbered within a batch of several
// SETTLEs, in which this one begins at index first, so they are renumbered from 0.
func replyOf(refused []protocol.SettleRefusal, first int) *protocol.SettleReply {
	m := &protocol.SettleReply{Refused: make([]protocol.SettleRefusal, 0, len(refused))}
	for _, r := range refused {
		m.Refuse(r.Item-uint32(first), r.Status, r.Detail)
	}
	return m
}

// allSettled is the reply to a SETTLE without refused items.
var allSettled protocol.SettleReply

// putSettled appends the response to a SETTLE to the pending frames; mu is held. It is an error if the whole request
// was refused, and otherwise lists the items that were refused, usually none.
func (o *sendBuffer) putSettled(a ack) {
	if a.refused != nil {
		o.putError(protocol.OpSettle, a.sequence, a.refused)
		return
	}
	if o.closed {
		return
	}
	reply := a.reply
	if reply == nil {
		reply = &allSettled
	}
	var h protocol.Header
	at := len(o.pending)
	o.pending = reply.AppendTo(append(o.pendingBuffer(), h[:]...))
	protocol.HeaderOf(o.pending[at:]).PutResponse(protocol.OpSettle, protocol.OK, 0, a.sequence, uint32(len(reply.Refused)), len(o.pending)-at-protocol.HeaderSize)
}
