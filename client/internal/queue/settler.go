package queue

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	settleFlights = 2         // unanswered SETTLE requests of a partition; while they are out, settles gather. More of them carry less each
	maxFlights    = 1000      // of a consumer; with NoSettleBatching of a partition, too
	settleBytes   = 48 << 10  // of one request; a control frame holds 64 KiB
	flightBytes   = 512 << 10 // of unanswered requests; a connection that cannot write 1 MiB of control frames is given up
	settleItem    = 27        // bytes of an item without its reason
)

// settle is one thing to be said about a stretch of messages.
//
// Ownership: guarded by the consumer's mu until it is sent, and again from its answer on.
type settle struct {
	part    *queuePart
	verb    protocol.SettleVerb
	lease   uint64
	base    uint64
	records uint32
	millis  uint32
	reason  string

	d       *Delivery // whose it is; nil = of messages that never became one
	before  int64     // of an extend that the program asked for: the deadline that d had
	extends *lease    // of an extend
	asked   bool      // somebody asked for it
	wait    chan error
	then    func(error)

	sent    int64 // when
	unknown bool  // its answer was lost with a connection
	alone   bool  // it was refused as a part of a range: in doubt each is asked for by itself
}

func (s *settle) failure(err error) error {
	if s.d == nil {
		return err
	}
	return s.d.failure(s.verb, s.unknown, err)
}

// continues reports whether b can be part of the same item as a, behind it.
func (b *settle) continues(a *settle) bool {
	return !a.alone && !b.alone && a.verb != protocol.SettleExtend && a.verb == b.verb && a.lease == b.lease &&
		a.base+uint64(a.records) == b.base && a.millis == b.millis && a.reason == b.reason
}

// settleRequest is one SETTLE on its way.
type settleRequest struct {
	wire.Call
	line  *wire.Conn // the consumer's, when the request was made
	conn  *wire.Conn // the partition's
	part  *queuePart
	list  []*settle // sorted as the items
	ends  []int     // where item i ends in list
	bad   []int     // item i: 0, or its place among the refusals + 1
	msg   protocol.Settle
	reply protocol.SettleReply
	buf   []byte

	outs    []settleOutcome
	credits []credit
}

// settleOutcome is what somebody waits for.
type settleOutcome struct {
	wait chan error // capacity 1
	err  error
}

// refuse says why a delivery cannot be settled. With mu.
func (c *consumer) refuse(d *Delivery) error {
	switch {
	case d.state >= settling:
		return ErrSettled
	case c.closed || c.leaving:
		return d.failure(protocol.SettleAck, false, wire.ErrClosed)
	}
	return nil
}

// enter queues what was said about a delivery. With mu.
func (c *consumer) enter(d *Delivery) {
	d.state = settling
	d.abandoned = false
	s := &d.act
	s.d, s.part, s.lease, s.base, s.records = d, d.lease.part, d.lease.id, d.base, d.n
	c.enqueue(s)
}

// giveBack releases a delivery that nobody saw. With mu.
func (c *consumer) giveBack(d *Delivery) {
	d.act = settle{verb: protocol.SettleRelease}
	c.enter(d)
}

// enqueue queues a settle. With mu; send follows.
func (c *consumer) enqueue(s *settle) {
	c.open++
	if s.asked {
		c.asked++
	}
	c.pend(s)
}

// pend adds a settle to those that are to be sent. With mu.
func (c *consumer) pend(s *settle) {
	if s.part.deleted {
		c.discard(s)
		return
	}
	s.part.pending.Push(s)
	c.unsent++
}

// popPending takes the first pending settle of p. With mu.
func (c *consumer) popPending(p *queuePart) *settle {
	c.unsent--
	return p.pending.Pop()
}

// send starts requests while there is something to say and room for one.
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

// nextRequest makes the next SETTLE; nil when there is nothing to be sent now. With mu.
func (c *consumer) nextRequest() *settleRequest {
	flights, most := settleFlights, protocol.MaxSettleItems
	if c.cfg.Single {
		flights, most = maxFlights, 1
	}
	if c.urgent = c.urgent && c.unsent > 0; c.urgent {
		flights = maxFlights
	}
	if c.unsent == 0 || c.line == nil || c.flights >= maxFlights || c.flying >= flightBytes {
		return nil
	}
	var p *queuePart
	for range c.parts {
		c.turn++
		if q := c.parts[c.turn%len(c.parts)]; q.pending.Len() > 0 && q.flights < flights && q.sub != 0 {
			p = q
			break
		}
	}
	if p == nil {
		return nil
	}
	r := c.newRequest(p)
	room := settleBytes
	if n := int(c.line.Hello.MaxControl); n > 0 {
		room = min(room, n-protocol.HeaderSize-8)
	}
	now := c.now()
	for p.pending.Len() > 0 && len(r.list) < most {
		s := p.pending.All()[0]
		if room -= settleItem + len(s.reason); room < 0 && len(r.list) > 0 {
			break
		}
		s.sent = now
		r.list = append(r.list, c.popPending(p))
	}
	r.pack()
	c.flights++
	c.flying += len(r.buf)
	p.flights++
	return r
}

// newRequest takes a request that is used again, or makes one. With mu.
func (c *consumer) newRequest(p *queuePart) *settleRequest {
	var r *settleRequest
	if n := len(c.spare); n > 0 {
		r = c.spare[n-1]
		c.spare = c.spare[:n-1]
	} else {
		r = new(settleRequest)
		r.Then = func(*wire.Call) { c.answered(r) }
	}
	r.Call = wire.Call{Then: r.Then}
	r.line, r.conn, r.part = c.line, p.conn, p
	r.msg.Subscription = p.sub
	return r
}

// pack makes items of the settles: neighbours of one lease become one.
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

// read decodes the answer. What cannot be one counts as a lost connection.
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

// passes reports whether a settle that met err is to be sent again, on a new connection.
func passes(err error) bool {
	return errors.Is(err, wire.ErrDisconnected) || errors.Is(err, protocol.ShuttingDown) || errors.Is(err, protocol.NotLeader) ||
		errors.Is(err, protocol.Throttled) || errors.Is(err, protocol.BadChecksum)
}

// answered takes the answer of a request, on the goroutine of the connection that read it, or of
// whoever found it dead.
func (c *consumer) answered(r *settleRequest) {
	err := r.read()
	unknown := errors.Is(err, wire.ErrDisconnected) && r.Sent() // it was sent
	c.mu.Lock()
	from, broken := 0, error(nil)
	for i, end := range r.ends {
		list, cause := r.list[from:end], err
		from = end
		if cause == nil && r.bad[i] > 0 {
			cause = r.reply.Refused[r.bad[i]-1].Err()
		}
		again := cause != nil && (passes(cause) || len(list) > 1)
		if passes(cause) {
			broken = cause
		}
		for _, s := range list {
			switch {
			case again:
				s.alone = s.alone || len(list) > 1 && !passes(cause)
				s.unknown = s.unknown || unknown
				c.pend(s)
			case cause == nil:
				r.outs = c.through(r.outs, s, nil)
			default:
				r.outs = c.through(r.outs, s, s.failure(cause))
			}
		}
	}
	if errors.Is(broken, protocol.NotLeader) && !errors.Is(broken, wire.ErrDisconnected) {
		if c.line == r.line {
			c.depose(broken)
		}
		broken = nil
	} else if broken != nil && c.line == r.line {
		c.line = nil // until there is a new one
	}
	r.credits = c.credits(r.credits[:0])
	if !c.pool.on {
		r.credits = c.creditOf(r.credits, r.part, max(1, r.part.window/2))
	}
	line, news := c.line, len(c.tells) > 0 || c.leaving || c.away || c.line == nil
	r.part.flights--
	c.flying -= len(r.buf)
	if c.flights--; c.flights == 0 && line == nil {
		c.some.Broadcast() // run may wait for that
	}
	c.mu.Unlock()
	c.post(line, r.credits)
	c.resolve(r.outs)
	if broken != nil {
		r.conn.Fail(broken)
	}
	if news {
		wire.Signal(c.wake)
	}
	c.recycle(r)
	c.send()
}

// recycle keeps a request for the next one.
func (c *consumer) recycle(r *settleRequest) {
	clear(r.list)
	clear(r.outs)
	r.list, r.outs, r.line, r.conn, r.Payload = r.list[:0], r.outs[:0], nil, nil, nil
	c.mu.Lock()
	if len(c.spare) < max(settleFlights, c.flights) {
		c.spare = append(c.spare, r)
	}
	c.mu.Unlock()
}

// resolve tells those who wait.
func (c *consumer) resolve(outs []settleOutcome) {
	for _, o := range outs {
		o.wait <- o.err
	}
}

// through ends a settle with its outcome. With mu.
func (c *consumer) through(outs []settleOutcome, s *settle, err error) []settleOutcome {
	c.open--
	if s.asked {
		c.asked--
	}
	switch {
	case s.extends != nil:
		c.extended(s, err)
	case s.d != nil:
		err = s.d.explain(err)
		c.settled(s, err)
	default:
		s.part.unsettled -= int64(s.records)
	}
	switch {
	case s.wait != nil:
		outs = append(outs, settleOutcome{s.wait, err})
	case s.then != nil:
		c.tells = append(c.tells, telling{d: s.d, err: err, then: s.then})
	}
	s.wait, s.then = nil, nil
	return outs
}

// isOver reports whether a refusal means that the lease is over: it alone, or its queue.
func isOver(err error) bool {
	return errors.Is(err, protocol.LeaseLost) || errors.Is(err, protocol.UnknownSubscription) || errors.Is(err, protocol.UnknownTopic)
}

// explain makes the failure of a settlement match protocol.LeaseLost if the lease was lost meanwhile. With mu.
func (d *Delivery) explain(err error) error {
	if err == nil || !d.lost() || isOver(err) {
		return err
	}
	return fmt.Errorf("%w; %w", err, protocol.LeaseLost)
}

// extended takes the outcome of an extend. With mu.
func (c *consumer) extended(s *settle, err error) {
	l := s.extends
	l.extending = l.extending && s.asked // one that the program asked for is another one
	if err != nil && s.d != nil {
		s.d.deadline = s.before
	}
	switch {
	case err == nil && s.millis == 0:
		l.deadline = s.sent + int64(l.part.visibility)
	case err == nil:
		l.deadline = s.sent + int64(s.millis)*1e6
	case isOver(err) && l.all > 0:
		if !errors.Is(err, protocol.LeaseLost) {
			err = &protocol.Error{Code: protocol.LeaseLost, Detail: err.Error()}
		}
		c.lose(l, err)
	}
}

// settled takes the outcome of a settle of a delivery. With mu.
func (c *consumer) settled(s *settle, err error) {
	d := s.d
	over := isOver(err)
	quiet := s.asked && s.wait == nil && s.then == nil
	if s.asked && err != nil && (quiet || over) && !(over && d.freed) && !c.closed {
		c.tells = append(c.tells, telling{d: d, err: err, cancel: d.cancel})
	}
	if err != nil && !over && !quiet && s.asked { // it can be tried again
		c.reopen(d)
		return
	}
	d.state = settled
	c.free(d)
}
