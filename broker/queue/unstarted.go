package queue

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// maxLost limits the ranges of lost leases that a queue remembers for ReleaseAfter. At the limit, the older half is
// dropped.
const maxLost = 4096

// lostRange is a range of messages whose lease expired.
type lostRange struct {
	consumer, lease uint64
	base, end       uint64
	attempts        uint16
}

// rememberLost records the messages s of a lease that has expired, so that ReleaseAfter can refund their attempt if the
// consumer reports that it never started them. The list is not stored, and its older half is dropped at maxLost
// entries.
func (q *Queue) rememberLost(consumer uint64, s *protocol.Settled) {
	r := q.needRare()
	if len(r.lost) >= maxLost {
		r.lost = slices.Delete(r.lost, 0, maxLost/2)
	}
	r.lost = append(r.lost, lostRange{consumer: consumer, lease: s.Lease, base: s.Base, end: s.End(), attempts: s.Attempts})
}

// ReleaseAfter gives back the messages that the consumer never started, without counting their attempts. A consumer
// starts messages in the order in which they were leased, so these are the messages of the given lease from offset on
// and those of all later leases. If such a lease has run out, its attempt is taken back from the messages that have not
// been delivered again or dead-lettered since. What changed is appended to rec.
func (q *Queue) ReleaseAfter(consumer, lease, offset uint64, now int64, rec *protocol.SettleRecord) {
	rec.Generation = q.generation
	// unstarted returns the offset from which the messages [base, end) of lease id were not started.
	unstarted := func(id, base, end uint64) uint64 {
		switch {
		// The lease is an earlier one, or reclaims a message, which happens only to a started one. So all were started.
		case id < lease, jobwire.IsReclaimLease(id, base):
			return end
		case id == lease:
			return max(base, offset)
		}
		return base
	}
	// Release the unstarted ranges of each lease, until the lease is gone or has no more of them.
	for _, h := range q.leasesOf(consumer) {
		held := *h // a copy, because h is recycled when its last message leaves
		for from := unstarted(h.id, h.base, h.end()); q.leases[held.id] != nil; {
			base, end := h.nextRange(from, held.end())
			if base >= end {
				break
			}
			s := protocol.Settled{Verb: protocol.SettledReleased, Lease: held.id, Base: base, Records: uint32(end - base), Attempts: held.attempts - 1, At: uint64(now)}
			q.apply(&s)
			appendItem(rec, &s)
			from = end
		}
	}
	// Leases that have already expired have counted an attempt, which is refunded.
	if q.rare == nil {
		return
	}
	q.rare.lost = slices.DeleteFunc(q.rare.lost, func(r lostRange) bool {
		if r.consumer == consumer {
			q.refund(unstarted(r.lease, r.base, r.end), r.end, r.attempts, now, rec)
		}
		return r.consumer == consumer
	})
}

// refund takes back the attempt that an expired lease has counted for messages that the consumer never started, and
// makes them ready at once. Only the ready or retrying messages of [base, end) with exactly that many attempts are
// affected, because the others have been delivered again since.
func (q *Queue) refund(base, end uint64, attempts uint16, now int64, rec *protocol.SettleRecord) {
	for base < end {
		_, _, next := clipToChunk(base, end)
		for _, p := range q.piecesIn(base, next, stateReturned|stateAside|stateDelay) {
			if p.attempts != attempts {
				continue
			}
			s := protocol.Settled{Verb: protocol.SettledReleased, Base: p.base, Records: uint32(p.end - p.base), Attempts: attempts - 1, At: uint64(now)}
			q.detach(&p)
			q.transition(&s, &p)
			appendItem(rec, &s)
		}
		base = next
	}
}
