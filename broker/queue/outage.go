package queue

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// This file keeps jobs with workers that could not reach the broker. If the broker was down, Prolong gives them time
// to return. If only the link was, their leases have run out, and Reclaim undoes that.

// The bounds of the time that Prolong gives. Clients reconnect within the lower one. The upper one limits how long a
// change of leader delays the jobs of a dead worker.
const (
	minOutageGrace = 5 * time.Second
	maxOutageGrace = 30 * time.Second
)

// Prolong reports that consumers could not extend their leases until now. Each earlier lease then lasts for at
// least the visibility timeout, within the bounds above. Nothing is logged, because the next replay prolongs them again.
func (q *Queue) Prolong(now int64) {
	grace := min(max(time.Duration(q.c.Visibility), minOutageGrace), maxOutageGrace)
	until := addSaturating(now, int64(grace))
	for _, h := range q.leases {
		if h.since < now && h.due < until {
			h.due = until
			q.deadlines.fix(h)
		}
	}
	// The consumers of cancelled messages need no time to finish, only to learn that they must stop.
	q.revoked().prolong(addSaturating(now, int64(minOutageGrace)))
}

// lostBy names the consumer and the lease under which a message's last lease expired. The zero value means that the
// message cannot be reclaimed.
type lostBy struct{ consumer, lease uint64 }

// claims returns who may reclaim each message, by offset. It may be nil.
func (q *Queue) claims() map[uint64]lostBy {
	if q.rare == nil {
		return nil
	}
	return q.rare.claims
}

// setClaim records which consumer lost its lease on the message at offset, and may therefore Reclaim it. The zero
// lostBy removes the record.
func (q *Queue) setClaim(offset uint64, by lostBy) {
	if by == (lostBy{}) {
		delete(q.claims(), offset)
		return
	}
	if q.claims() == nil {
		q.needRare().claims = make(map[uint64]lostBy)
	}
	q.rare.claims[offset] = by
}

// Reclaim gives a message back to the consumer whose lease on it ran out, without counting an attempt. The lease id of
// the item is a reclaim lease from package jobwire. An ack takes effect here, and done is true. For any other verb,
// the caller passes the item to Settle, which finds the lease if rec has a grant. settled must be logged before rec.
//
// Nothing is reclaimed if the message has ended, another consumer holds it or has failed it since, or a limit on leased
// messages has been reached meanwhile. A pause does not matter, because no job starts.
func (q *Queue) Reclaim(r LeaseRequest, it *protocol.SettleItem, now int64, rec *protocol.LeaseRecord, settled *protocol.SettleRecord) (done bool) {
	// last is the message's last failure, and claim names the consumer and the lease that ran out.
	last, claim := q.history[it.Base], q.claims()[it.Base]
	*rec = protocol.LeaseRecord{Generation: q.generation, Consumer: r.Consumer, Holder: last.holder,
		Deadline: uint64(addSaturating(now, q.c.Visibility)), Grants: rec.Grants[:0]}
	// A later lease of the consumer may have run out too, if the message was sent again while the link was down.
	own := claim.consumer == r.Consumer && jobwire.LeaseSequence(it.Lease) <= jobwire.LeaseSequence(claim.lease)
	if !own || it.Records > 1 || q.leases[it.Lease] != nil {
		return false
	}
	// The message may have been leased to the same consumer again meanwhile. That second lease is released first.
	q.releaseRedelivery(r.Consumer, it.Base, now, settled)
	if it.Verb == protocol.SettleAck {
		ack := protocol.Settled{Verb: protocol.SettledAcked, At: uint64(now), Reason: it.Reason}
		return q.settleOne(it.Base, stateReady|stateDelay, ack, settled)
	}
	found := q.piecesIn(it.Base, it.Base+1, stateReady|stateDelay)
	if len(found) == 0 || found[0].attempts == 0 || !q.hasRoomFor(r.Consumer) {
		return false
	}
	p := found[0]
	r.Holder = last.holder
	// A redriven message was checked before it began to run, and is not checked again.
	r.CheckRedrives = false
	g := leaseCall{LeaseRequest: r, now: now, left: 1, consumer: q.ensureConsumer(r.Consumer), rec: rec, reclaimed: it.Lease}
	g.restores = true
	defer q.dropIfIdle(g.consumer)
	switch {
	case p.state == stateDelay:
		q.restoreRetryingLease(&g, &p)
	// Another message has this one's key, so the lease is not restored.
	case p.state == stateAside && q.scheduler() == nil:
	default:
		q.restoreLease(&g, &p)
	}
	return false
}

// restoreRetryingLease is restoreLease for a message in its retry delay. If its key is at the limit, the delay goes on.
func (q *Queue) restoreRetryingLease(g *leaseCall, p *piece) {
	if q.tracker != nil && g.Key != nil && !q.lockHeldKeys(g) {
		return
	}
	if !q.LimitsKeys() || g.Key == nil || q.holdsKey(p.base) {
		p.attempts-- // grantPiece adds one
		q.grantPiece(g, p)
		return
	}
	// The message gave up its key for the backoff, and must take it again.
	hash, keyed := g.Key(p.base)
	k := q.tracker.keys[hash]
	if g.readFailed() || keyed && k != nil && k.locks >= q.tracker.limit {
		return
	}
	q.detach(p)
	q.requeue(p.lane, p.base, p.end, p.attempts)
	p.state, p.leasedRange = stateReturned, nil
	q.restoreLease(g, p)
}

// holdsKey reports whether a message counts toward the limit of its key. The queue uses keys.
func (q *Queue) holdsKey(offset uint64) bool {
	_, locked := q.tracker.locks[offset]
	return locked
}

// hasRoomFor reports whether the limits on leased messages allow the consumer one more.
func (q *Queue) hasRoomFor(consumer uint64) bool {
	return q.leasedRanges < MaxLeasedRanges && int(q.leased) < q.c.MaxInFlight && q.InFlight(consumer) < q.c.ConsumerInFlight
}

// releaseRedelivery is part of Reclaim. After a lease has run out, the queue may have leased the message again to the
// same consumer, which is still running the first delivery. That second lease is released, so that its attempt is
// refunded and the first can be restored. A lease that Reclaim itself has granted stays.
func (q *Queue) releaseRedelivery(consumer, offset uint64, now int64, rec *protocol.SettleRecord) {
	lease, holder := q.LeaseOf(offset)
	if holder != consumer || jobwire.IsReclaimLease(lease, offset) {
		return
	}
	release := protocol.SettleItem{Verb: protocol.SettleRelease, Lease: lease, Base: offset, Records: 1}
	_ = q.Settle(consumer, &release, now, rec) // the consumer holds that lease
}

// endClaims is called when the consumer has released or snoozed the messages of p, which refunds an attempt. It removes
// their claims, so that a repeated request cannot Reclaim them and refund another.
func (q *Queue) endClaims(p *piece) {
	for offset := p.base; offset < p.end && len(q.claims()) > 0; offset++ {
		q.setClaim(offset, lostBy{})
	}
}
