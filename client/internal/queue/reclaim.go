package queue

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// This file keeps started deliveries whose leases may have run out while the broker could not be reached. Each moves
// to a lease of its own from package jobwire, which the broker grants unless another consumer has taken the message.

// inDoubt reports whether the broker may have ended l for lack of contact. An extension is requested when half of the
// visibility is left, so one that is unanswered at a quarter is late. The caller holds mu.
func (l *lease) inDoubt(now int64) bool {
	return l.interrupted || l.deadline-now <= int64(l.part.visibility)/4
}

// kept reports whether the application still works on d or is settling it, so that d is worth reclaiming. Only a
// delivery of a single message can be reclaimed. The caller holds mu.
func (d *Delivery) kept(now int64) bool {
	started := d.state == seen || d.state == settling && d.ownSettle.byApp
	return started && !d.freed && !d.lost() && d.deadline > now && d.n == 1
}

// keptInDoubt reports whether d is kept although its lease is in doubt. The caller holds mu.
func (d *Delivery) keptInDoubt(now int64) bool { return d.kept(now) && d.lease.inDoubt(now) }

// leaseID returns the lease ID to put into a settlement of d. After an outage, d may have a special ID that asks the
// broker to give the message back; see moveToReclaim. If d has been given up since, the original ID is used, because
// the message may be running here again. The caller holds mu.
func (d *Delivery) leaseID() uint64 {
	if d.lost() && d.lease.replaces != 0 {
		return d.lease.replaces
	}
	return d.lease.id
}

// moveToReclaim moves d from a lease that may have ended to a new lease of its own, whose ID asks the broker to give
// the message back. It reports whether it did: d must still be in use, and is moved only once. The caller holds mu.
func (c *consumer) moveToReclaim(d *Delivery, now int64) bool {
	old := d.lease
	if old.replaces != 0 || !d.keptInDoubt(now) {
		return false
	}
	c.leaveLease(d)
	d.lease = &lease{id: jobwire.ReclaimLease(old.id, d.base), base: d.base, part: old.part, replaces: old.id,
		deadline: old.deadline, assured: old.assured, needed: d.deadline, interrupted: true}
	c.joinLease(d)
	return true
}

// reclaimOrLose handles a lease that the broker has ended. If an outage may be the cause, it tries to reclaim the
// deliveries that have started. The others are given up. The caller holds mu, and calls send afterwards.
func (c *consumer) reclaimOrLose(l *lease, err error) {
	now := c.now()
	for _, d := range c.held {
		// Without sendConn, activate requests the extension.
		if d.lease == l && c.moveToReclaim(d, now) && d.state == seen && c.sendConn != nil {
			c.requestExtension(d.lease, now)
		}
	}
	c.lose(l, err)
}

// retargetLost gives a second chance to a settle that got LEASE_LOST: it points the settle at the lease that reclaims
// its delivery. It reports whether the settle should be sent again. The caller holds mu.
func (c *consumer) retargetLost(s *settle) bool {
	if s.d == nil || !s.byApp {
		return false
	}
	c.moveToReclaim(s.d, c.now())
	// The delivery cannot be reclaimed, or the reclaiming lease itself was refused.
	if s.d.lost() || s.lease == s.d.lease.id {
		return false
	}
	s.lease = s.d.lease.id
	if s.extends != nil {
		s.extends = s.d.lease
	}
	return true
}

// loseUnresumed runs after a reconnect if the broker has resumed none of the consumer's leases in p. Their deliveries
// are reclaimed or given up. The caller holds mu.
func (c *consumer) loseUnresumed(p *queuePart) {
	now := c.now()
	c.renew(now, false) // connecting may have taken long
	for _, l := range slices.Clone(c.leases) {
		// A lease that is itself an attempt to reclaim is left alone: its next extension or settlement shows whether it
		// holds.
		if l.part == p && l.replaces == 0 {
			c.reclaimOrLose(l, &protocol.Error{Code: protocol.LeaseLost, Detail: "the connection was lost for too long"})
		}
	}
	// Point the pending settles at the reclaiming leases now. With the old leases they would fail, and the broker could
	// deliver the messages again before the retry.
	for _, s := range p.pending.All() {
		if s.d != nil && s.extends == nil && s.d.keptInDoubt(now) {
			s.lease = s.d.lease.id
		}
	}
}

// confirmLeases extends the leases that are in doubt before a transaction, which cannot reclaim a message itself.
func confirmLeases(ctx context.Context, list []*Delivery) {
	for _, d := range list {
		c := d.from
		c.mu.Lock()
		inDoubt := c.cfg.Extend > 0 && d.keptInDoubt(c.now())
		c.mu.Unlock()
		if inDoubt {
			_ = d.Extend(ctx, 0) // the transaction fails for the same reason
		}
	}
}

// address names a message.
type address struct {
	part   *queuePart
	offset uint64
}

// runningInDoubt returns the messages that the application is working on although an outage may have ended their
// leases. The broker may deliver those again, and acceptRun releases such a repeat instead of running the job twice.
// The caller holds mu.
func (c *consumer) runningInDoubt() (running map[address]bool) {
	now := c.now()
	for _, d := range c.held {
		// The response to a reclaim can overtake the redelivery that the broker has taken back for it.
		mayArriveAgain := d.lease.inDoubt(now) || d.lease.replaces != 0
		if !mayArriveAgain || !d.kept(now) {
			continue
		}
		if running == nil {
			running = map[address]bool{}
		}
		running[address{d.lease.part, d.base}] = true
	}
	return running
}
