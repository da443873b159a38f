package server

import (
	"errors"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	maxLease = 16384 // messages of one Lease
	maxTable = 1000  // grants of one run: its lease table fits a control frame
)

// queueDelivery is what a subscription to a queue has beside the fields of every subscription.
//
//	          CREDIT                         one run
//	dry ───────────────▶ ready ──▶ grants ─────────────▶ ready
//	 ▲                     │ ▲       │  ▲
//	 └── credit used up ───┤ │       │  └─ durable ─┐
//	      nothing to lease ▼ │ Wake  └─▶ parked ────┘  the leases are to be durable first
//	                     parked in the consumer
//
// Leases whose messages were sent stay with the consumer for a grace when the subscription ends;
// those whose messages were not are given back at once.
type queueDelivery struct {
	// immutable
	consumer *broker.Consumer
	detached bool          // protocol.QueueDetached
	pool     *poolDelivery // nil = it has standing credit

	settles *settleBatch // owned by the reader: SETTLEs of this read; nil = none

	// owned by the owner of the write side, in the end by who closes
	grants      []protocol.Grant // memory of spares; nil when there are none
	firstUnsent int              // of grants, the first that is not sent; what was sent of it is cut off
	waitIndex   uint64           // index that must be durable before they are; 0 = none
	run         queueRun         // that is being sent
	slicer      sliceWriter
	head        frameHead // of the frame that nextRun looks at

	// guarded by the outbox's mu
	unsubscribed bool // it was left, and what it holds may still be settled
	delivering   bool // the owner of the write side is at it, and closes when it is over meanwhile
	closed       bool
}

// unsent are the grants that are not sent.
func (q *queueDelivery) unsent() []protocol.Grant { return q.grants[q.firstUnsent:] }

// contiguousEnd is the end of the messages that are granted without a gap from the first grant on.
func (q *queueDelivery) contiguousEnd() uint64 {
	list := q.unsent()
	stop := list[0].Base
	for i := range list[:min(len(list), maxTable)] {
		if list[i].Base != stop {
			break
		}
		stop = list[i].End()
	}
	return stop
}

// countWithin counts the grants and the messages of them that one run takes which ends at end: those in
// the order of their offsets, the last one maybe in part.
func (q *queueDelivery) countWithin(end uint64) (n int, messages uint64) {
	list := q.unsent()
	at := list[0].Base
	for i := range list[:min(len(list), maxTable)] {
		g := &list[i]
		if g.Base < at || g.Base >= end {
			break
		}
		at = min(g.End(), end)
		messages += at - g.Base
		n++
	}
	return n, messages
}

// appendTable appends the lease table of a run that takes n grants and ends at end.
func (q *queueDelivery) appendTable(dst []byte, n int, end uint64) []byte {
	for _, g := range q.unsent()[:n] {
		g.Records = uint32(min(g.End(), end) - g.Base)
		dst = g.AppendTo(dst)
	}
	return dst
}

// advance moves behind what a run took.
func (q *queueDelivery) advance(n int, end uint64, s *spares) {
	last := &q.unsent()[n-1]
	if last.End() > end {
		last.Base, last.Records = end, uint32(last.End()-end)
		n--
	}
	q.skip(n, s)
}

// skip moves behind n grants.
func (q *queueDelivery) skip(n int, s *spares) {
	if q.firstUnsent += n; q.firstUnsent == len(q.grants) {
		s.keepGrants(q.grants)
		q.grants, q.firstUnsent, q.waitIndex = nil, 0, 0
	}
}

// releaseGrants releases the first n grants, which were not sent.
func (q *queueDelivery) releaseGrants(n int, s *spares) error {
	var b settleBatch
	for _, g := range q.unsent()[:n] {
		b.items = append(b.items, protocol.SettleItem{Verb: protocol.SettleRelease, Lease: g.Lease, Base: g.Base, Records: g.Records})
	}
	q.skip(n, s)
	_, err := q.consumer.Settle(b.items, &b.reply)
	return err
}

// closeQueue ends the flow, unless somebody is delivering for it, who does so then.
func (s *subscription) closeQueue() {
	q, o := s.queue, &s.conn.out
	o.mu.Lock()
	mine := !q.delivering && !q.closed
	q.closed = q.closed || mine
	resting := q.unsubscribed
	o.mu.Unlock()
	if !mine {
		return
	}
	if n := len(q.unsent()); n > 0 {
		if err := q.releaseGrants(n, &s.conn.server.spares); err != nil { // they come back when their time is over
			s.conn.log().Debug("cannot release unsent messages", "subscription", s.id, "error", err)
		}
	}
	if resting {
		q.consumer.Rest()
		return
	}
	s.endConsumer()
}

// endConsumer ends the consumer. Its leases last for a short grace, or until their deadline if it is detached or the
// server is stopping.
func (s *subscription) endConsumer() {
	if s.conn.server.isClosing() {
		s.queue.consumer.Suspend()
	} else {
		s.queue.consumer.Close()
	}
	s.conn.numConsumers.Add(-1)
}

// deliverQueue is deliver for a queue.
func (c *conn) deliverQueue(s *subscription) error {
	q, o := s.queue, &c.out
	o.mu.Lock()
	gone := s.removed
	q.delivering = !gone
	o.mu.Unlock()
	if gone {
		return nil
	}
	err := c.serveQueue(s)
	o.mu.Lock()
	q.delivering = false
	gone = s.removed
	o.mu.Unlock()
	if gone {
		s.closeQueue()
	}
	return err
}

// serveQueue is one turn: messages are leased when none are, and one run of them is sent.
func (c *conn) serveQueue(s *subscription) error {
	q := s.queue
	if s.parked {
		s.part.LeaveDurable(&s.waiter)
		s.parked = false
	}
	if err := c.mayRead(s.part.Topic()); err != nil { // the setting was turned on after it subscribed
		s.endWith(err)
		return nil
	}
	if len(q.unsent()) == 0 && !s.lease() {
		return nil
	}
	if q.waitIndex != 0 && !s.leasesDurable() {
		return nil
	}
	return c.sendGrants(s)
}

// lease fills grants. It is false when there is nothing to deliver: s is dry then, over, or the
// consumer will wake it.
func (s *subscription) lease() bool {
	if s.queue.pool != nil {
		return s.leasePooled()
	}
	q, o, spares := s.queue, &s.conn.out, &s.conn.server.spares
	o.mu.Lock()
	credit := s.credit
	s.needsCredit = credit <= 0
	o.mu.Unlock()
	if credit <= 0 {
		return false
	}
	if l := s.conn.server.options.Leasing; l != nil {
		l.Lock()
		defer l.Unlock()
	}
	list := spares.grantList()
	grants, wait, err := q.consumer.Lease(int(min(credit, maxLease)), list)
	if err != nil {
		spares.keepGrants(list)
		s.endWith(err)
		return false
	}
	if len(grants) == 0 {
		spares.keepGrants(list)
		if q.detached {
			s.sendDrained()
		}
		return false
	}
	var n int64
	for i := range grants {
		n += int64(grants[i].Records)
	}
	o.mu.Lock()
	s.credit -= n
	o.mu.Unlock()
	q.grants, q.firstUnsent, q.waitIndex = grants, 0, wait
	return true
}

// sendDrained tells a detached consumer that nothing is ready. The owner of the write side calls it.
func (s *subscription) sendDrained() {
	var h protocol.Header
	h.PutDeliver(s.id, protocol.DeliverEnd, uint16(s.part.Epoch()), s.part.Visible().Offset, 0)
	o := &s.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	if !s.removed {
		o.add(&h)
	}
}

// leasesDurable reports whether the grants may be handed over. If not, s is parked until they may, or
// over.
func (s *subscription) leasesDurable() bool {
	q, c := s.queue, s.conn
	durable, err := s.part.DurableIndex()
	if durable >= q.waitIndex {
		q.waitIndex = 0
		return true
	}
	parked := false
	if err == nil {
		parked, err = s.part.AwaitDurable(&s.waiter, q.waitIndex)
	}
	switch {
	case err != nil:
		s.endWith(err)
	case !parked:
		c.requeue(s)
	default:
		s.parked = true
		c.out.mu.Lock()
		gone := s.removed
		c.out.mu.Unlock()
		if gone { // it was removed while it parked
			s.part.LeaveDurable(&s.waiter)
		}
	}
	return false
}

// skipUnreadable gives back grants whose messages cannot be read, and goes on behind them; what
// nobody can go on after ends the subscription.
func (s *subscription) skipUnreadable(err error) {
	q, c, spares := s.queue, s.conn, &s.conn.server.spares
	n, lost := q.unreadable(err)
	if n == 0 {
		s.endWith(err)
		return
	}
	list := q.unsent()[:n]
	var messages int64
	for i := range list {
		messages += int64(list[i].Records)
	}
	if lost {
		c.log().Warn("cannot read leased messages", "topic", s.part.Topic().Name(), "partition", s.part.Number(), "offset", list[0].Base, "error", err)
		err = q.consumer.Undeliverable(list, err)
		q.skip(n, spares)
	} else {
		err = q.releaseGrants(n, spares)
	}
	if err != nil {
		s.endWith(err)
		return
	}
	c.out.mu.Lock()
	s.credit += messages // they were not delivered
	c.out.enqueue(s)
	c.out.mu.Unlock()
}

// unreadable is how many grants err holds for, 0 when it is none of single messages; lost tells
// whether they will never be readable.
func (q *queueDelivery) unreadable(err error) (n int, lost bool) {
	var corrupt *storage.CorruptError
	var outside *storage.RangeError
	var end uint64
	switch {
	case errors.As(err, &corrupt):
		end = corrupt.To
	case errors.As(err, &outside) && outside.Offset < outside.Start:
		end = outside.Start
	case errors.As(err, &outside): // not visible: the topic became durable after they were leased
		return 1, false
	default:
		return 0, false
	}
	list := q.unsent()
	for n = 1; n < len(list) && list[n].Base >= list[0].Base && list[n].Base < end; n++ {
	}
	return n, true
}
