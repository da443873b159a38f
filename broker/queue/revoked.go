package queue

import (
	"math"
	"slices"
)

// A message that is cancelled, purged or removed while it is leased ends at once, but its handler is still running. In a
// queue with a limit for each key, it therefore keeps its key until its consumer settles it, or until its lease would have
// ended. A replay finds such messages again, and AppendRunning stores them. The log does not show that a consumer has
// settled one, so after a replay it may keep its key for the rest of its lease.

// revocations are the keys that such messages keep. The zero value has none.
type revocations struct {
	leases map[uint64]*revokedLease // by lease id
	timers *timers
	keys   int // in all leases
	unread int // among those
}

// revokedLease is the part of a lease that was taken from its consumer.
type revokedLease struct {
	timer    leasedRange // has only id, due and deadline
	consumer uint64
	keys     []keptKey
}

// keptKey is one of the locks of a key, held for the message at offset.
type keptKey struct {
	offset, hash uint64
	unread       bool // the hash is unknown, as after a replay, so nothing is locked until lockKeptKeys
}

// revoked returns the queue's revocations, or none if it ignores keys.
func (q *Queue) revoked() revocations {
	if q.tracker == nil {
		return revocations{}
	}
	return q.tracker.revoked
}

// KeepsKeys reports whether a message that has ended still keeps its key, because its handler may be running.
func (q *Queue) KeepsKeys() bool { return q.revoked().keys > 0 }

// keepKeys takes a second lock on the key of each leased message of p. It is called just before the messages end and
// release their own locks, so that the keys stay locked.
func (o *keyTracker) keepKeys(p *piece) {
	if o.limit == 0 {
		return
	}
	for offset := p.base; offset < p.end; offset++ {
		hash, locked := o.locks[offset]
		if hasNoKey := !locked && o.lockFrom == allLocked; hasNoKey {
			continue
		}
		o.revoked.keep(o.revoked.leaseOf(p.lease, p.consumer, p.due), keptKey{offset: offset, hash: hash, unread: !locked})
		if locked {
			o.keys[hash].locks++
		}
	}
}

// keep adds a key to the lease l.
func (r *revocations) keep(l *revokedLease, kept keptKey) {
	l.keys = append(l.keys, kept)
	r.keys++
	if kept.unread {
		r.unread++
	}
}

// lockKeptKeys is the part of lockHeldKeys that reads and locks the kept keys that are unread. A message that has no key,
// or that the log no longer has, locks noKey, to which no limit applies.
func (o *keyTracker) lockKeptKeys(g *leaseCall) (done bool) {
	if o.revoked.unread == 0 {
		return true
	}
	for _, timer := range *o.revoked.timers {
		keys := o.revoked.leases[timer.id].keys
		for i := range keys {
			if !keys[i].unread {
				continue
			}
			if !g.hasSteps() {
				return false
			}
			g.step()
			hash := g.listHash(keys[i].offset)
			if g.readFailed() {
				return false
			}
			keys[i].hash, keys[i].unread = hash, false
			o.revoked.unread--
			o.key(hash).locks++
		}
	}
	return true
}

// leaseOf returns the entry for a lease, and creates it if necessary.
func (r *revocations) leaseOf(lease, consumer uint64, due int64) *revokedLease {
	if l := r.leases[lease]; l != nil {
		return l
	}
	if r.leases == nil {
		r.leases = make(map[uint64]*revokedLease)
	}
	l := &revokedLease{timer: leasedRange{id: lease, due: due, deadline: due}, consumer: consumer}
	r.leases[lease] = l
	r.timers.add(&r.timers, &l.timer)
	return l
}

// inheritRevoked locks the keys of r again, after a rewind or a change of the queue's rules has rebuilt its tables of
// keys.
func (q *Queue) inheritRevoked(r revocations) {
	o := q.tracker
	if o == nil || o.limit == 0 {
		return
	}
	o.revoked = r
	for _, l := range r.leases {
		for _, kept := range l.keys {
			if !kept.unread {
				o.key(kept.hash).locks++
			}
		}
	}
}

// noteSettled is called when a consumer has tried to settle the messages [base, end) of a lease that no longer has them.
// Their handlers have ended, so they free their keys.
func (q *Queue) noteSettled(consumer, lease, base, end uint64) {
	if l := q.revoked().leases[lease]; l != nil && l.consumer == consumer {
		q.freeKeptKeys(l, base, end)
	}
}

// endDueRevocations frees the keys of up to most leases that would have ended by now, and reports whether more are due.
func (q *Queue) endDueRevocations(now int64, most int) (more bool) {
	for ; q.revoked().timers.anyDue(now); most-- {
		if most <= 0 {
			return true
		}
		r := q.revoked()
		first := (*r.timers)[0]
		q.freeKeptKeys(r.leases[first.id], 0, math.MaxUint64)
	}
	return false
}

// freeKeptKeys unlocks the keys that l keeps for the messages [base, end), and forgets l after the last.
func (q *Queue) freeKeptKeys(l *revokedLease, base, end uint64) {
	o := q.tracker
	l.keys = slices.DeleteFunc(l.keys, func(kept keptKey) bool {
		if kept.offset < base || kept.offset >= end {
			return false
		}
		o.revoked.keys--
		if kept.unread {
			o.revoked.unread--
			return true
		}
		k := o.keys[kept.hash]
		k.locks--
		o.loansChecked = false
		q.serveNext(kept.hash, k)
		return true
	})
	if len(l.keys) > 0 {
		return
	}
	o.revoked.timers.remove(&l.timer)
	delete(o.revoked.leases, l.timer.id)
	if len(o.revoked.leases) == 0 {
		o.revoked = revocations{} // deleting releases no memory
	}
}

// extend is called when a lease that still has other messages is extended. The kept keys get the same deadline, because
// the consumer has not learned that some of its messages were revoked.
func (r revocations) extend(lease uint64, deadline int64) {
	if l := r.leases[lease]; l != nil {
		l.timer.due, l.timer.deadline = deadline, deadline
		r.timers.fix(&l.timer)
	}
}

// prolong moves the deadline of every kept key to until, unless it is already later.
func (r revocations) prolong(until int64) {
	for _, l := range r.leases {
		r.extend(l.timer.id, max(l.timer.deadline, until))
	}
}

// endBy sets the keys kept for a consumer's leases to be freed at latest, or at their deadlines if those are earlier.
func (r revocations) endBy(consumer uint64, latest int64) {
	for _, l := range r.leases {
		if l.consumer == consumer {
			l.timer.due = min(l.timer.deadline, latest)
			r.timers.fix(&l.timer)
		}
	}
}

// bytes estimates the memory of the table.
func (r revocations) bytes() int64 {
	return int64(len(r.leases))*(leasedRangeBytes+entryBytes) + int64(r.keys)*rangeBytes
}
