package server

import (
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// subscription is the flow of one partition to one client: of the stream, or of a queue.
//
//	       CREDIT, woken                  nothing visible
//	dry ──────────────▶ ready ──▶ deliver ───────────────▶ parked in the partition
//	 ▲                    ▲         │  │                        │
//	 └─ credit used up ───┼─────────┘  └─ more to send ─▶ ready │
//	                      └─────────── the end moved ◀──────────┘
type subscription struct {
	// immutable
	conn        *conn
	id          uint32
	handle      *handle // nil = of the legacy protocol
	part        *broker.Partition
	group       string // that it reads for, where rights are looked at; empty = none
	correlation uint64
	stop        uint64 // first offset that is not wanted
	maxFrame    int64  // bytes; a larger frame ends the subscription
	oneShot     bool
	legacy      *legacyConsumer  // serves the legacy protocol instead
	queue       *queueDelivery   // delivers what a queue hands out instead
	claim       *broker.Claim    // reads for a group; nil = for itself
	follower    *forward.Reading // reads this node's replica instead of part, which only names and counts
	waiter      broker.Waiter

	// owned by the owner of the write side
	cursor storage.Cursor
	gaps   bool // offsets may be missing in front of what is sent next
	parked bool // may be in the partition's list: for the visible end, of a queue for the durable one

	// guarded by the outbox's mu
	credit      int64 // bytes; one run may exceed it; of a queue: messages
	needsCredit bool  // waits for credit
	expired     bool  // one-shot: do not wait any longer
	removed     bool  // over: nothing is delivered any more
	started     bool  // its request is answered
	fenceErr    error // why it may not begin
	queued      bool  // in the ready list
	next        *subscription

	timerMu sync.Mutex  // guards clock
	timer   *time.Timer // one-shot: ends the wait
}

// start makes s known and ready. With a timeout a one-shot waits so long for something to come.
func (s *subscription) start(timeout time.Duration) {
	o := &s.conn.out
	s.expired = timeout == 0
	o.mu.Lock()
	if o.subs == nil {
		o.subs = make(map[uint32]*subscription)
	}
	o.subs[s.id] = s
	s.started = true
	fenced := s.fenceErr
	o.enqueue(s)
	o.mu.Unlock()
	s.conn.server.counts.subscriptions.Add(1)
	if s.queue != nil {
		s.conn.server.counts.queueSubscriptions.Add(1)
		s.conn.numConsumers.Add(1)
	}
	if fenced != nil {
		s.endWith(fenced)
	}
	if !s.oneShot || timeout == 0 {
		return
	}
	s.timerMu.Lock()
	s.timer = time.AfterFunc(timeout, s.expire)
	s.timerMu.Unlock()
	o.mu.Lock()
	gone := s.removed
	o.mu.Unlock()
	if gone { // served already: release may not have seen the clock
		s.stopTimer()
	}
}

func (s *subscription) stopTimer() {
	s.timerMu.Lock()
	if s.timer != nil {
		s.timer.Stop()
	}
	s.timerMu.Unlock()
}

// expire ends the wait of a one-shot.
func (s *subscription) expire() {
	o := &s.conn.out
	o.mu.Lock()
	s.expired = true
	o.enqueue(s)
	s.conn.startPump()
	o.mu.Unlock()
}

// wake is the waiter's Wake, and a queue's: there may be something to deliver. A subscription that
// is not started yet, or over, has nothing to do with it.
func (s *subscription) wake() {
	o := &s.conn.out
	o.mu.Lock()
	if o.subs[s.id] == s {
		o.enqueue(s)
		s.conn.startPump()
	}
	o.mu.Unlock()
}

// serveInline is the waiter's Serve: on an idle connection the appender owns the write side for one run and for parking s
// again. What would make it wait, and whatever comes meanwhile, is left to a pump.
func (s *subscription) serveInline() {
	c, o := s.conn, &s.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	o.enqueue(s)
	if o.owned || !c.isNextToWrite(s) {
		c.startPump()
		return
	}
	o.owned = true
	c.pumps.Add(1)
	defer c.pumps.Done()
	for turn := 0; turn < 2 && c.isNextToWrite(s); turn++ {
		o.dequeue()
		o.mu.Unlock()
		if err := c.deliver(s); err != nil {
			c.abort(err)
		}
		o.mu.Lock()
	}
	c.releaseWriteSide()
}

// isNextToWrite tells that nothing has to be written before a run of s; mu is held, and nobody else owns the write side.
func (c *conn) isNextToWrite(s *subscription) bool {
	return !c.out.closed && c.out.readyHead == s && len(c.out.pending) == 0 && c.sending.sub == nil
}

// remove takes s out of the connection, once; mu is held. The caller then calls release.
func (s *subscription) remove() bool {
	if s.removed {
		return false
	}
	s.removed = true
	delete(s.conn.out.subs, s.id)
	return true
}

// release leaves the partition's list and stops the clock; a queue's flow gives back what it
// holds.
func (s *subscription) release() {
	s.conn.server.counts.subscriptions.Add(-1)
	if s.queue != nil {
		s.conn.server.counts.queueSubscriptions.Add(-1)
		s.part.LeaveDurable(&s.waiter)
		s.closeQueue()
		return
	}
	if s.claim != nil {
		s.claim.Release()
	}
	s.source().LeaveVisible(&s.waiter)
	if s.follower != nil {
		s.follower.Close()
	}
	s.stopTimer()
}

// fence ends a subscription whose group gave the partition to somebody else. Anybody may call it.
func (s *subscription) fence(err error) {
	o := &s.conn.out
	o.mu.Lock()
	begun := s.started
	if !begun {
		s.fenceErr = err
	}
	o.mu.Unlock()
	if begun {
		s.endWith(err)
		s.conn.kick()
	}
}

// dropSubscriptions ends every subscription and membership of the connection without a word.
func (c *conn) dropSubscriptions() {
	c.dropMatching(func(*subscription) bool { return true })
	c.leaveGroups()
}

func (c *conn) dropMatching(match func(*subscription) bool) {
	o := &c.out
	var gone []*subscription
	o.mu.Lock()
	for _, s := range o.subs {
		if match(s) && s.remove() {
			gone = append(gone, s)
		}
	}
	o.mu.Unlock()
	for _, s := range gone {
		s.release()
	}
}

// opcode is that of the request that started s.
func (s *subscription) opcode() protocol.Opcode {
	if s.queue != nil && s.queue.pool != nil {
		return protocol.OpPoolSubscribe
	}
	if s.queue != nil {
		return protocol.OpQueueSubscribe
	}
	if s.claim != nil {
		return protocol.OpGroupSubscribe
	}
	return protocol.OpSubscribe
}

// endWith ends s and tells the client why: a second response to its SUBSCRIBE.
func (s *subscription) endWith(err error) {
	if s.legacy != nil { // that protocol has no error frame
		s.conn.abort(err)
		return
	}
	e := broker.CodeOf(err)
	if m := s.conn.cluster; m != nil && s.follower == nil && lostLeadership(err) {
		e = errLeaderChanged
		m.lostLeader.Store(true)
	}
	o := &s.conn.out
	o.mu.Lock()
	first := s.remove()
	if first {
		o.putError(s.opcode(), s.correlation, e)
	}
	if first && s.queue != nil && e.Code == protocol.NoSpace {
		if o.noSpace == nil || len(o.noSpace) >= s.conn.server.limits.Load().Subscriptions {
			o.noSpace = make(map[uint32]*protocol.Error)
		}
		o.noSpace[s.id] = e
	}
	o.mu.Unlock()
	if first {
		s.release()
	}
}

// putError appends a refusing response to what is pending; mu is held.
func (o *outbox) putError(op protocol.Opcode, correlation uint64, e *protocol.Error) {
	o.putRefusal(op, correlation, e, throttleMillis)
}

// putRefusal is putError with the pause that a throttled client is asked for.
func (o *outbox) putRefusal(op protocol.Opcode, correlation uint64, e *protocol.Error, pause uint32) {
	if o.closed {
		return
	}
	var h protocol.Header
	at := len(o.pending)
	o.pending = e.AppendTo(append(o.pendingBuffer(), h[:]...))
	var throttle uint32
	if e.Code == protocol.Throttled {
		throttle = pause
	}
	protocol.HeaderOf(o.pending[at:]).PutResponse(op, e.Code, throttle, correlation, 0, len(o.pending)-at-protocol.HeaderSize)
}

// throttleMillis is the pause that a throttled client is asked for.
const throttleMillis = 500
