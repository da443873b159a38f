package server

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/protocol"
)

// turnTimeout is how long a pool subscription that was notified of new messages has before other consumers are
// notified.
const turnTimeout = 50 * time.Millisecond

// poolDelivery is the state of a subscription made by POOL_SUBSCRIBE. Its client shares one budget of messages among
// several partitions, and cannot leave unused credit with each. So credit does not accumulate: each CREDIT is a
// request, which is answered by the leased runs and then a status.
type poolDelivery struct {
	consumer *partition.PoolConsumer // immutable

	// guarded by sendBuffer.mu
	requested bool   // a request is unanswered; subscription.credit is its size
	flags     uint32 // flags of the last request
	woken     bool   // the consumer's Wake was called since the last leasePooled
	cancelled bool   // a CREDIT with CreditCancel arrived

	// owned by the owner of the write side
	status    protocol.PoolStatus
	statusDue bool        // status must be sent after the grants
	timer     *time.Timer // passes the turn on after turnTimeout
}

// wakePool is called by the queue when a pool subscription may be able to lease. Besides scheduling the subscription,
// it sets woken, so that leasePooled tells the client even if no request of the client is pending.
func (s *subscription) wakePool() {
	s.conn.out.mu.Lock()
	s.queue.pool.woken = true
	s.conn.out.mu.Unlock()
	s.wake()
}

// poolCredit handles a CREDIT frame for a pool subscription; sendBuffer.mu is held. The frame is either a request for
// messages, of which only one may be unanswered, or cancels the wait of the last request. It does not start the write
// loop. The reader does so after it has applied the SETTLEs of the same read, so that an ack and the next lease take
// one round trip.
//
// Errors: BadFrame.
func (s *subscription) poolCredit(h *protocol.Header) error {
	f := s.queue.pool
	switch {
	case h.CreditFlags()&protocol.CreditCancel != 0:
		f.cancelled = true
		f.flags &^= protocol.CreditWait
	case f.requested:
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("CREDIT for pool subscription %d, whose last one is unanswered", s.id)}
	default:
		f.requested, f.flags, s.credit = true, h.CreditFlags(), int64(h.RecordCount())
	}
	s.conn.out.enqueue(s)
	return nil
}

// leasePooled is lease for a pool subscription. It answers the client's pending request. If there is none but the
// consumer was woken, it only updates the status, so that the client learns of new messages.
func (s *subscription) leasePooled() bool {
	q, f, o, spares := s.queue, s.queue.pool, &s.conn.out, &s.conn.server.spares
	if f.statusDue {
		s.putStatus()
	}
	o.mu.Lock()
	r := partition.PoolRequest{Asked: f.requested, Flags: f.flags}
	if f.requested {
		r.Credit = int(min(s.credit, maxLease))
	}
	// Take the two events that have happened since the last call, and reset them.
	woken, declined := f.woken, f.cancelled
	f.woken, f.cancelled = false, false
	o.mu.Unlock()
	// The client has cancelled its wait, so the turn to take new messages goes to another consumer.
	if declined {
		f.consumer.PassTurn()
	}
	if !r.Asked && !woken {
		return false
	}
	// Tests use this lock to keep lease calls apart from their changes of the broker's clock.
	if l := s.conn.server.options.Leasing; l != nil {
		l.Lock()
		defer l.Unlock()
	}
	list := spares.grantList()
	// If the request leased nothing, the client gets only the error or the new status.
	result, err := f.consumer.Request(r, list)
	f.status, f.statusDue = result.Status, result.Report
	if err == nil && len(result.Grants) > 0 {
		q.grants, q.firstUnsent, q.waitIndex = result.Grants, 0, result.Wait
		return true
	}
	spares.keepGrants(list)
	switch {
	case err != nil:
		s.endWith(err)
	case f.statusDue:
		s.putStatus()
	}
	return false
}

// putStatus queues the pool status that is due. If the status gives this consumer the turn to take new messages, a
// timer passes the turn on, so that a slow client cannot keep messages from other consumers.
func (s *subscription) putStatus() {
	f, o := s.queue.pool, &s.conn.out
	f.statusDue = false
	if f.status.Flags&protocol.PoolTurn != 0 {
		if f.timer == nil {
			f.timer = time.AfterFunc(turnTimeout, f.consumer.PassTurn)
		} else {
			f.timer.Reset(turnTimeout)
		}
	}
	var h protocol.Header
	h.PutStatus(s.id)
	o.mu.Lock()
	defer o.mu.Unlock()
	// This status answers the client's request, so the client may send the next one.
	if f.status.Flags&protocol.PoolAnswer != 0 {
		f.requested = false
	}
	if !s.removed && !o.closed {
		o.pending = f.status.AppendTo(append(o.pendingBuffer(), h[:]...))
	}
}
