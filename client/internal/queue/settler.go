package queue

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	partitionRequests     = 2         // unanswered SETTLE requests per partition; further settles are batched meanwhile
	maxSettleRequests     = 1000      // the same per consumer, and per partition with NoSettleBatching
	settleBytes           = 48 << 10  // size of one request; a control frame holds 64 KiB
	maxSettleRequestBytes = 512 << 10 // size of all unanswered requests; a connection fails at 1 MiB of unwritten control frames
	settleItem            = 27        // bytes of an item without its reason
)

// settle is one ack, nack, release, rejection or extension of a range of messages.
//
// Ownership: guarded by the consumer's mu, except while its request is in flight.
type settle struct {
	part    *queuePart
	verb    protocol.SettleVerb
	lease   uint64
	base    uint64
	records uint32
	millis  uint32
	reason  string

	d       *Delivery // nil for an automatic extension, or for messages without a live Delivery
	before  int64     // extension by the application: the previous deadline of d
	extends *lease    // extension: the lease
	byApp   bool      // requested by the application
	wait    chan error
	then    func(error)

	limit   error // the broker's last answer, if that was a refusal by a limit
	sent    int64 // when it was last sent
	unknown bool  // the response to an earlier send was lost with its connection
	alone   bool  // it was refused as part of a merged range, so it is resent as an item of its own
}

// failure returns the error to report for a settle that has failed with err. It includes an earlier refusal by a limit,
// which is usually the real cause.
func (s *settle) failure(err error) error {
	switch {
	case s.limit == nil:
	case s.unknown: // must not match the refusal, whose code promises that nothing happened
		err = fmt.Errorf("%s; %w", s.limit.Error(), err)
	default:
		err = fmt.Errorf("%w; %w", s.limit, err)
	}
	if s.d == nil {
		return err
	}
	return s.d.failure(s.verb, s.unknown, err)
}

// continues reports whether the settlement b can share one item of a request with a: it has the same verb, lease, delay
// and reason, and begins at the offset where a ends. Extensions are never merged, nor are settlements that are being
// retried alone.
func (b *settle) continues(a *settle) bool {
	return !a.alone && !b.alone && a.verb != protocol.SettleExtend && a.verb == b.verb && a.lease == b.lease &&
		a.base+uint64(a.records) == b.base && a.millis == b.millis && a.reason == b.reason
}

// settleRequest is one SETTLE request in flight.
type settleRequest struct {
	wire.Call
	sendConn *wire.Conn // the consumer's sendConn when the request was made
	conn     *wire.Conn // the partition's connection
	part     *queuePart
	list     []*settle // in the order of the items
	ends     []int     // where item i ends in list
	bad      []int     // for item i: its index in reply.Refused + 1, or 0 if it was accepted
	msg      protocol.Settle
	reply    protocol.SettleReply
	buf      []byte

	outs    []settleOutcome
	credits []credit
}

// settleOutcome is the result of a settle, and the channel of the goroutine that waits for it.
type settleOutcome struct {
	wait chan error // capacity 1
	err  error
}

// checkSettle returns an error if the delivery cannot be settled. The caller holds mu.
func (c *consumer) checkSettle(d *Delivery, verb protocol.SettleVerb) error {
	switch {
	case d.state >= settling:
		return ErrSettled
	case c.closed || c.shuttingDown:
		return d.failure(verb, false, wire.ErrClosed)
	}
	return nil
}

// enqueueDelivery marks d as settling, and queues d.ownSettle. The caller holds mu.
func (c *consumer) enqueueDelivery(d *Delivery) {
	d.state = settling
	d.abandoned = false
	s := &d.ownSettle
	s.d, s.part, s.lease, s.base, s.records = d, d.lease.part, d.leaseID(), d.base, d.n
	c.enqueue(s)
}

// releaseDelivery releases an unseen delivery. The caller holds mu.
func (c *consumer) releaseDelivery(d *Delivery) {
	d.ownSettle = settle{verb: protocol.SettleRelease}
	c.enqueueDelivery(d)
}

// enqueue queues a settle. The caller holds mu, and calls send afterwards.
func (c *consumer) enqueue(s *settle) {
	c.openSettles++
	if s.byApp {
		c.appSettles++
	}
	c.pushPending(s)
}

// pushPending adds a settle to its partition's send queue, or fails it if the topic was deleted. The caller holds mu.
func (c *consumer) pushPending(s *settle) {
	if s.part.deleted {
		c.discard(s)
		return
	}
	s.part.pending.Push(s)
	c.unsent++
}

// popPending takes the first pending settle of p. The caller holds mu.
func (c *consumer) popPending(p *queuePart) *settle {
	c.unsent--
	return p.pending.Pop()
}

// send starts SETTLE requests while settles are pending and the in-flight limits allow.
func (c *consumer) send() {
	for {
		c.mu.Lock()
		r := c.nextRequest()
		c.mu.Unlock()
		if r == nil {
			return
		}
		r.conn.Start(&r.Call, protocol.OpSettle, 0, "", r.buf)
	}
}

// nextRequest builds the next SETTLE from the pending settles of one partition, taking the partitions in turn. It
// returns nil if none can be sent now. Few requests are in flight for a partition, so that settles accumulate meanwhile
// and share a request. The caller holds mu.
func (c *consumer) nextRequest() *settleRequest {
	maxInFlight, most := partitionRequests, protocol.MaxSettleItems
	if c.cfg.Single {
		maxInFlight, most = maxSettleRequests, 1
	}
	// Urgent settles do not wait for earlier responses; the flag lasts until all are sent.
	if c.urgent = c.urgent && c.unsent > 0; c.urgent {
		maxInFlight = maxSettleRequests
	}
	if c.unsent == 0 || c.sendConn == nil || c.settleRequests >= maxSettleRequests || c.settleRequestBytes >= maxSettleRequestBytes {
		return nil
	}
	if c.ending.workers > 0 && !c.urgent { // more settles are about to follow
		return nil
	}
	// Find the next partition that has pending settles and may send them.
	var p *queuePart
	for range c.parts {
		c.turn++
		if q := c.parts[c.turn%len(c.parts)]; q.pending.Len() > 0 && q.settleRequests < maxInFlight && q.subscribed && !q.settlesPaused {
			p = q
			break
		}
	}
	if p == nil {
		return nil
	}
	// Fill the request up to the limits on items and bytes. The first settle is always taken.
	r := c.newRequest(p)
	room := settleBytes
	if n := int(c.sendConn.Hello.MaxControl); n > 0 { // stay within the broker's limit on the size of a request
		room = min(room, n-protocol.HeaderSize-8)
	}
	now := c.now()
	for p.pending.Len() > 0 && len(r.list) < most {
		s := p.pending.All()[0]
		if room -= settleItem + len(s.reason); room < 0 && len(r.list) > 0 {
			break
		}
		s.sent = now // an extension's new deadline counts from here
		r.list = append(r.list, c.popPending(p))
	}
	r.pack()
	c.settleRequests++
	c.settleRequestBytes += len(r.buf)
	p.settleRequests++
	return r
}

// newRequest returns a recycled or new request. The caller holds mu.
func (c *consumer) newRequest(p *queuePart) *settleRequest {
	var r *settleRequest
	if n := len(c.spare); n > 0 {
		r = c.spare[n-1]
		c.spare = c.spare[:n-1]
	} else {
		r = new(settleRequest)
		r.Then = func(*wire.Call) { c.handleResponse(r) }
	}
	r.Call = wire.Call{Then: r.Then}
	r.sendConn, r.conn, r.part = c.sendConn, p.conn, p
	r.msg.Subscription = p.sub
	return r
}

// pack encodes the request. It sorts the settlements so that those of consecutive messages in one lease become a single
// item with a range, which is smaller. r.ends records which settlements each item covers, for the response.
func (r *settleRequest) pack() {
	if len(r.list) > 1 {
		slices.SortFunc(r.list, func(a, b *settle) int {
			return cmp.Or(cmp.Compare(a.verb, b.verb), cmp.Compare(a.lease, b.lease), cmp.Compare(a.base, b.base))
		})
	}
	r.msg.Items, r.ends = r.msg.Items[:0], r.ends[:0]
	for i, s := range r.list {
		if i > 0 && s.continues(r.list[i-1]) {
			r.msg.Items[len(r.msg.Items)-1].Records += s.records
			r.ends[len(r.ends)-1] = i + 1
			continue
		}
		r.msg.Items = append(r.msg.Items, protocol.SettleItem{Verb: s.verb, Lease: s.lease, Base: s.base, Records: s.records, Millis: s.millis, Reason: s.reason})
		r.ends = append(r.ends, i+1)
	}
	r.buf = r.msg.AppendTo(r.buf[:0])
}

// read decodes the response to a SETTLE, and notes in r.bad which items were refused. A malformed response counts as a
// lost connection, so that the settlements are sent again on a new one.
func (r *settleRequest) read() error {
	if r.Err != nil {
		return r.Err
	}
	err := r.reply.Decode(r.Payload)
	r.bad = slices.Grow(r.bad[:0], len(r.ends))[:len(r.ends)]
	clear(r.bad)
	for i, k := range r.reply.Refused {
		if int64(k.Item) >= int64(len(r.ends)) || k.Status == protocol.OK {
			err = &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("SETTLE of %d items: the response has %d for item %d", len(r.ends), k.Status, k.Item)}
			break
		}
		r.bad[k.Item] = i + 1
	}
	if err != nil {
		return fmt.Errorf("%w: %w", wire.ErrDisconnected, err)
	}
	return nil
}

// resendable reports whether a settle that failed with err is sent again on a new connection.
func resendable(err error) bool {
	return errors.Is(err, wire.ErrDisconnected) || errors.Is(err, protocol.ShuttingDown) || errors.Is(err, protocol.NotLeader) ||
		errors.Is(err, protocol.BadChecksum)
}

// handleResponse applies the response to a SETTLE: each of its settles is completed or queued again. Then it requests
// messages for the room that became free. It runs on the connection's reader, or on the goroutine that found the
// connection dead.
func (c *consumer) handleResponse(r *settleRequest) {
	err := r.read()
	unknown := errors.Is(err, wire.ErrDisconnected) && r.Sent() // sent, but not answered
	var limit error
	c.mu.Lock()
	// connErr is an error that calls for a new connection.
	from, connErr := 0, error(nil)
	// Each item of the request covers one or more merged settles, and r.ends has their boundaries in r.list.
	for i, end := range r.ends {
		list, cause := r.list[from:end], err
		from = end
		if cause == nil && r.bad[i] > 0 {
			cause = r.reply.Refused[r.bad[i]-1].Err()
		}
		// A refused item of several merged settles does not say which of them was at fault, so each is sent again
		// alone.
		resend := cause != nil && (resendable(cause) || len(list) > 1)
		if resendable(cause) {
			connErr = cause
		}
		limited := IsLimit(cause)
		if limited {
			limit = cause
		}
		answered := !errors.Is(cause, wire.ErrDisconnected)
		for _, s := range list {
			if answered {
				s.limit = nil // a newer answer replaces an earlier refusal by a limit
			}
			switch {
			case limited && c.repeatsAtLimit(s, cause): // a limit such as a full disk: repeat after a pause
				s.limit = cause
				c.pauseSettles(r.part)
				c.pushPending(s)
			case resend:
				s.alone = s.alone || len(list) > 1 && !resendable(cause)
				s.unknown = s.unknown || unknown
				c.pushPending(s)
			// Try again under the lease that reclaims the delivery.
			case cause != nil && errors.Is(cause, protocol.LeaseLost) && c.retargetLost(s):
				c.pushPending(s)
			case cause == nil:
				r.outs = c.complete(r.outs, s, nil)
			default:
				r.outs = c.complete(r.outs, s, s.failure(cause))
			}
		}
	}
	// After a change of leader the connection still works, so it stays until the other settles are answered.
	if errors.Is(connErr, protocol.NotLeader) && !errors.Is(connErr, wire.ErrDisconnected) {
		if c.sendConn == r.sendConn {
			c.noteLeaderChange(connErr)
		}
		connErr = nil
	} else if connErr != nil && c.sendConn == r.sendConn {
		c.sendConn = nil // until the consumer has reconnected
	}
	// Collect the requests for more messages, and remove this request from the counts.
	r.credits = c.credits(r.credits[:0])
	if !c.pool.on { // refill this partition's fixed share once half of it is free
		r.credits = c.creditOf(r.credits, r.part, max(1, r.part.window/2))
	}
	conn, wake := c.sendConn, len(c.callbacks) > 0 || c.shuttingDown || c.goAway || c.sendConn == nil
	r.part.settleRequests--
	c.settleRequestBytes -= len(r.buf)
	if c.settleRequests--; c.settleRequests == 0 && conn == nil {
		c.changed.Broadcast() // close may be waiting for this
	}
	c.mu.Unlock()
	// Logging, sending and waking happen outside the lock.
	if limit != nil {
		c.logLimit(limit)
	}
	c.post(conn, r.credits)
	c.resolve(r.outs)
	if connErr != nil {
		r.conn.Fail(connErr)
	}
	if wake {
		concurrent.Wake(c.wake)
	}
	c.recycle(r)
	c.send()
}

// recycle keeps a request for reuse.
func (c *consumer) recycle(r *settleRequest) {
	clear(r.list)
	clear(r.outs)
	r.list, r.outs, r.sendConn, r.conn, r.Payload = r.list[:0], r.outs[:0], nil, nil, nil
	c.mu.Lock()
	if len(c.spare) < max(partitionRequests, c.settleRequests) {
		c.spare = append(c.spare, r)
	}
	c.mu.Unlock()
}

// resolve sends the outcomes to their waiters.
func (c *consumer) resolve(outs []settleOutcome) {
	for _, o := range outs {
		o.wait <- o.err
	}
}

// complete applies the final outcome of a settle, which is an extension, the settlement of a delivery, or that of
// messages that never arrived. If a goroutine waits for the outcome, it is appended to outs, to be sent after
// unlocking. A callback is queued for the consumer's goroutine. The caller holds mu.
func (c *consumer) complete(outs []settleOutcome, s *settle, err error) []settleOutcome {
	c.openSettles--
	if s.byApp {
		c.appSettles--
	}
	switch {
	case s.extends != nil:
		c.completeExtend(s, err)
	case s.d != nil:
		err = s.d.explain(err)
		c.completeSettle(s, err)
	default:
		s.part.unsettled -= int64(s.records)
	}
	switch {
	case s.wait != nil:
		outs = append(outs, settleOutcome{s.wait, err})
	case s.then != nil:
		c.callbacks = append(c.callbacks, callback{d: s.d, err: err, then: s.then})
	}
	s.wait, s.then = nil, nil
	return outs
}

// isLeaseGone reports whether a refusal means that the lease, or its whole queue, no longer exists.
func isLeaseGone(err error) bool {
	return errors.Is(err, protocol.LeaseLost) || errors.Is(err, protocol.UnknownSubscription) || errors.Is(err, protocol.UnknownTopic)
}

// explain adds protocol.LeaseLost to the error of a failed settlement if the lease was lost meanwhile, so that the
// application knows that repeating the settlement is useless. The caller holds mu.
func (d *Delivery) explain(err error) error {
	if err == nil || !d.lost() || isLeaseGone(err) {
		return err
	}
	return fmt.Errorf("%w; %w", err, protocol.LeaseLost)
}

// completeExtend applies the outcome of an extension. The new deadline counts from when the request was sent, because
// the broker cannot have started it earlier. If the lease is gone, its deliveries are reclaimed or given up. The caller
// holds mu.
func (c *consumer) completeExtend(s *settle, err error) {
	c.endConfirmation() // workers may be waiting for this answer; see confirmNext
	l := s.extends
	// l.extending tracks automatic extensions, so the answer to one that the application asked for leaves it set.
	l.extending = l.extending && s.byApp
	if err != nil && s.d != nil {
		s.d.deadline = s.before // undo the deadline that extend has set in advance
	}
	l.refused = err != nil && !s.byApp          // a refused lease is given up at its deadline, even if it is still needed
	l.interrupted = l.interrupted && err != nil // a success shows that the lease has survived any lost connection
	switch {
	case err == nil && s.millis == 0:
		// An extension without a duration lasts for the queue's visibility.
		l.deadline = s.sent + int64(l.part.visibility)
		l.assured = l.deadline
	case err == nil:
		l.deadline = s.sent + int64(s.millis)*1e6
		l.assured = l.deadline
	case l.deliveries == 0: // nothing depends on the lease any more
	case errors.Is(err, protocol.LeaseLost):
		c.reclaimOrLose(l, err)
	case isLeaseGone(err):
		c.lose(l, &protocol.Error{Code: protocol.LeaseLost, Detail: err.Error()})
	}
}

// completeSettle applies the outcome of a delivery's ack, nack or release. If it failed while the lease lasts, and the
// application gets the error, the delivery stays open for another try. Otherwise the delivery ends, and a failure is
// reported to the LeaseLost hook unless that has happened already. The caller holds mu.
func (c *consumer) completeSettle(s *settle, err error) {
	d := s.d
	failed := s.byApp && err != nil
	leaseGone := isLeaseGone(err)
	awaited := s.wait != nil || s.then != nil
	if failed && awaited && !leaseGone { // the application gets the error, and may try again
		c.noteFailure(d, err)
		c.reopen(d)
		return
	}
	alreadyGivenUp := leaseGone && d.freed
	if failed && !alreadyGivenUp && !c.closed {
		c.callbacks = append(c.callbacks, callback{d: d, err: err, cancel: d.cancel})
	}
	d.state = settled
	c.free(d)
}
