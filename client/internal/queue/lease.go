package queue

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// This file keeps a consumer's leases alive. A delivery is unseen until the application receives it, and is freed when
// it no longer counts against the consumer's limit on messages. c.held lists the deliveries that are not freed.

// maxUnseenWait is how long a consumer keeps prefetched messages while the application takes none. Other consumers
// must get them if its handlers hang.
const maxUnseenWait = 10 * time.Minute

// lease is a lease that has unsettled deliveries.
//
// The broker has one deadline for all messages of a lease, and each delivery has one of its own. The consumer keeps the
// lease until the latest of these, and fails a delivery whose own deadline passes earlier. So no delivery is shortened
// or prolonged by another.
type lease struct {
	// immutable
	id   uint64
	base uint64 // first offset
	part *queuePart

	replaces uint64 // for a lease that reclaims a delivery, the id of the one that ran out

	// guarded by the consumer's mu
	deadline   int64 // ns of the client's clock, an estimate
	assured    int64 // it certainly lasts until then; see assuredUntil
	needed     int64 // the latest deadline of its deliveries, as of the last call of renew
	deliveries int   // number of deliveries that are not freed
	at         int   // index in consumer.leases
	extending  bool
	lost       bool

	interrupted bool // a connection was lost since the broker last confirmed it
	refused     bool // the broker refused its last automatic extension
}

// continuedLease returns the existing lease with this id, or nil. The broker can split one grant over two runs, and the
// deliveries of both must share one lease. The caller holds mu.
func (c *consumer) continuedLease(p *queuePart, id uint64) *lease {
	if id != p.lastLease {
		return nil
	}
	for _, l := range slices.Backward(c.leases) {
		if l.id == id && l.part == p && !l.lost {
			return l
		}
	}
	return nil
}

// maintainLeases extends the leases that are due, and gives up expired leases and deliveries. A lease that is still
// needed outlasts its deadline until the broker answers, so that an outage cancels no handler.
func (c *consumer) maintainLeases() {
	c.mu.Lock()
	now := c.now()
	c.renew(now, false)
	c.snoozeAbandoned(now)
	// Workers must not keep waiting for the confirmation of a delivery that is given up before the broker answers.
	c.endConfirmation()
	var sharedLeases []*lease                 // the extended leases that have several deliveries
	for i := len(c.leases) - 1; i >= 0; i-- { // backwards, because lose may remove the lease
		l := c.leases[i]
		switch {
		case l.lost:
		case l.deadline <= now && (l.needed <= now || l.refused):
			// The lease has expired, and either nothing needs it any longer or the broker has refused to extend it.
			c.lose(l, errNotExtended(l))
		case !l.extending && (l.isDueForExtension(now) || c.needsEarlyExtension(l, now)):
			c.requestExtension(l, now)
			if l.deliveries > 1 {
				sharedLeases = append(sharedLeases, l)
			}
		}
	}
	// A delivery has its own deadline, which may pass while its lease is kept for others.
	for i := len(c.held) - 1; i >= 0; i-- {
		d := c.held[i]
		tooLateToStart := d.state == unseen && (d.lease.deadline <= now || c.hasWaitedTooLong(d, now))
		if (d.deadline <= now || tooLateToStart) && d.state < settling && !d.lease.lost {
			c.expire(d)
		}
	}
	c.mu.Unlock()
	c.send()
	c.findCancelled(sharedLeases)
	c.refill()
	c.runCallbacks()
}

// hasWaitedTooLong reports whether the unseen delivery d is no longer extended, and must be released soon so that it
// loses no attempt. The caller holds mu.
func (c *consumer) hasWaitedTooLong(d *Delivery, now int64) bool {
	endsSoon := d.deadline-now <= int64(d.lease.part.visibility)/4
	return c.cfg.Extend > 0 && endsSoon && !c.autoExtends(d, now)
}

// isDueForExtension reports whether at most half of the visibility timeout is left, and a delivery needs l for longer.
// The caller holds mu.
func (l *lease) isDueForExtension(now int64) bool {
	return l.deadline-now <= int64(l.part.visibility)/2 && l.needed > l.deadline
}

func errNotExtended(l *lease) error {
	return &protocol.Error{Code: protocol.LeaseLost, Detail: fmt.Sprintf("not extended within %v", l.part.visibility)}
}

// renew implements AutoExtend locally; the caller then asks the broker for the extensions. Each delivery that is still
// kept gets a full visibility timeout, once half of it has passed, or at once if early is set, as after a reconnect.
// Each lease is then needed until the latest deadline of its deliveries. The caller holds mu.
func (c *consumer) renew(now int64, early bool) {
	for _, l := range c.leases {
		l.needed = 0
	}
	for _, d := range c.held {
		l := d.lease
		if visibility := int64(l.part.visibility); (early || d.deadline-now <= visibility/2) && c.autoExtends(d, now) {
			d.deadline = max(d.deadline, now+visibility)
		}
		l.needed = max(l.needed, d.deadline)
	}
}

// autoExtends reports whether the consumer should keep extending the lease of d. A delivery that waits for a worker is
// kept while the application still takes messages. A started one is kept for Config.Extend, or for its handler's
// timeout if that is longer, but not for long once it is abandoned; see reopen. The caller holds mu.
func (c *consumer) autoExtends(d *Delivery, now int64) bool {
	if d.waitsForSet {
		return true
	}
	limit := int64(c.cfg.Extend)
	if d.state == unseen {
		return now-c.progress < min(limit, int64(maxUnseenWait))
	}
	if limit > 0 {
		limit = max(limit, int64(d.timeout))
	}
	return (!d.abandoned || now-d.failed < int64(d.lease.part.visibility)/2) && now-d.handed < limit
}

// requestExtension asks the broker to extend l until l.needed. The caller holds mu, and calls send afterwards.
func (c *consumer) requestExtension(l *lease, now int64) {
	s := &settle{part: l.part, verb: protocol.SettleExtend, lease: l.id, base: l.base, extends: l}
	if left := l.needed - now; left != int64(l.part.visibility) {
		s.millis = millisOf(left)
	}
	l.extending = true
	c.enqueue(s)
}

// millisOf rounds a positive number of ns up to ms.
func millisOf(ns int64) uint32 {
	return uint32((ns + int64(time.Millisecond) - 1) / int64(time.Millisecond))
}

// extend queues an extension that the application asked for. It moves the deadline of d to millis ms from now; 0 means
// the visibility timeout. The broker has one deadline for the whole lease, so the request is made longer if other
// deliveries of the lease need that. progress is the job's progress text, and w gets the outcome. The caller holds mu,
// and calls send afterwards.
func (c *consumer) extend(d *Delivery, millis uint32, progress string, w chan error) {
	l, now := d.lease, c.now()
	s := &settle{part: l.part, verb: protocol.SettleExtend, lease: d.leaseID(), base: d.base, millis: millis, reason: progress, extends: l, d: d, wait: w, byApp: true}
	length := int64(millis) * int64(time.Millisecond)
	if millis == 0 {
		length = int64(l.part.visibility)
	}
	s.before, d.deadline = d.deadline, now+length // before is restored if the broker refuses
	for i := 0; l.deliveries > 1 && i < len(c.held); i++ {
		if other := c.held[i]; other.lease == l && other.deadline-now > length {
			length = other.deadline - now
			s.millis = millisOf(length)
		}
	}
	c.enqueue(s)
}

// expire gives up a delivery whose own deadline has passed while its lease continues for other messages. The broker
// would not notice, so the consumer nacks the message and cancels its handler. A delivery that was never started is
// released instead, which costs no attempt. The caller holds mu, and calls send afterwards.
func (c *consumer) expire(d *Delivery) {
	if d.state == unseen {
		c.releaseDelivery(d)
		return
	}
	l := d.lease
	d.expired = true
	c.callbacks = append(c.callbacks, callback{d: d, err: errNotExtended(l), cancel: d.cancel})
	l.part.unsettled += int64(d.n) // until the nack is answered
	c.enqueue(&settle{part: l.part, verb: protocol.SettleNack, lease: l.id, base: d.base, records: d.n, millis: protocol.BackoffMillis, reason: "lease lost"})
	c.free(d)
}

// dropEarlierAttempts gives up the deliveries whose messages have arrived again in fresh, which proves that their
// leases have ended. Those leases can still look valid here, because a deadline counts from the arrival, and an outage
// may have delayed that. The same happens when a test advances the broker's clock. Deliveries in reclaimed are kept.
// The caller holds mu, and calls send afterwards.
func (c *consumer) dropEarlierAttempts(fresh []*Delivery, reclaimed map[address]bool) {
	for _, d := range slices.Backward(c.held) { // backwards, because deliveries are removed
		if !d.redeliveredIn(fresh) || reclaimed[address{d.lease.part, d.base}] {
			continue
		}
		switch d.state {
		case unseen:
			c.releaseDelivery(d)
		case seen:
			d.expired = true
			c.callbacks = append(c.callbacks, callback{d: d, err: errNotExtended(d.lease), cancel: d.cancel})
			c.free(d)
			concurrent.Wake(c.wake)
		}
	}
}

// redeliveredIn reports whether the deliveries of one run, which ascend by offset, include a later attempt of d. The
// caller holds mu.
func (d *Delivery) redeliveredIn(fresh []*Delivery) bool {
	i, found := slices.BinarySearchFunc(fresh, d.base, func(f *Delivery, base uint64) int { return cmp.Compare(f.base, base) })
	return found && fresh[i].lease.part == d.lease.part && fresh[i].Attempt > d.Attempt
}

// lost reports whether the consumer has given the delivery up. The caller holds the consumer's mu.
func (d *Delivery) lost() bool { return d.expired || d.lease.lost }

// reopen lets the program settle a delivery again after a settlement failed. Only a running handler is certain to do
// so. Without one the delivery is abandoned: it keeps its lease only while further attempts follow, and the broker then
// delivers it again. The caller holds mu.
func (c *consumer) reopen(d *Delivery) {
	d.state = seen
	if d.cancel == nil && !d.freed {
		d.abandoned, d.failed = true, c.now()
	}
}

// lose gives up a lease. Its deliveries are freed: unseen ones are dropped, and the application is notified of the
// others. The caller holds mu.
func (c *consumer) lose(l *lease, err error) {
	if l.lost {
		return
	}
	l.lost = true
	for i := len(c.held) - 1; i >= 0; i-- {
		d := c.held[i]
		if d.lease != l || d.state == settling { // a settle in progress gets its own response
			continue
		}
		if d.state == seen {
			c.callbacks = append(c.callbacks, callback{d: d, err: err, cancel: d.cancel})
		} else {
			d.state = settled
		}
		c.free(d)
	}
	concurrent.Wake(c.wake)
}

// addHeld adds a new delivery to c.held. The caller holds mu.
func (c *consumer) addHeld(d *Delivery) {
	c.joinLease(d)
	d.at = len(c.held)
	c.held = append(c.held, d)
}

// joinLease counts d in its lease, and lists that in c.leases. The caller holds mu.
func (c *consumer) joinLease(d *Delivery) {
	l := d.lease
	if l.deliveries == 0 {
		l.at = len(c.leases)
		c.leases = append(c.leases, l)
	}
	l.deliveries++
}

// free removes a delivery that is settled or given up from the consumer's lists, which makes room for another message.
// It is idempotent. The caller holds mu.
func (c *consumer) free(d *Delivery) {
	if d.freed {
		return
	}
	d.freed, d.cancel = true, nil
	d.lease.part.unsettled -= int64(d.n)
	last := len(c.held) - 1
	c.held[d.at] = c.held[last]
	c.held[d.at].at = d.at
	c.held[last] = nil
	c.held = c.held[:last]
	c.leaveLease(d)
}

// leaveLease is the reverse of joinLease. A lease without deliveries is removed from c.leases. The caller holds mu.
func (c *consumer) leaveLease(d *Delivery) {
	l := d.lease
	if l.deliveries--; l.deliveries == 0 {
		last := len(c.leases) - 1
		c.leases[l.at] = c.leases[last]
		c.leases[l.at].at = l.at
		c.leases[last] = nil
		c.leases = c.leases[:last]
	}
}
