package queue

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// longList is the length of a wait list above which its messages may change places within one call.
const longList = 100

// grantBatch leases up to most first deliveries of a fair queue, and reports whether there were any. They are those that
// grantFirst would lease one by one, but the messages of long lists are sorted by offset among their places. Neighbors
// in the log then share a lease, a read and a write, which would otherwise cost more than all else.
func (q *Queue) grantBatch(g *leaseCall, lane protocol.Lane, most int) bool {
	t := q.turns()
	if !t.fair || q.nextIsLastAttempt(0) { // otherwise admit passes every first delivery
		return false
	}
	const movable = protocol.NoStop
	most = min(most, protocol.MaxGrants-len(g.rec.Grants), MaxHolds-int(q.holds))
	t.batch, t.movable = t.batch[:0], t.movable[:0]
	for len(t.batch) < most && q.mayServe(lane) {
		l := t.ready[lane][0]
		p := q.firstOf(l)
		if p.attempts > 0 || q.expireStale(g, &p) {
			break
		}
		if l.count > longList {
			t.batch, t.movable = append(t.batch, movable), append(t.movable, p.base)
		} else {
			t.batch = append(t.batch, p.base)
		}
		q.takeTurn(l, p.base)
	}
	slices.Sort(t.movable)
	sorted := t.movable
	for _, offset := range t.batch {
		if offset == movable {
			offset, sorted = sorted[0], sorted[1:]
		}
		q.grantPiece(g, &piece{base: offset, end: offset + 1, lane: lane, state: stateAside})
	}
	q.spendShare(lane, len(t.batch))
	return len(t.batch) > 0
}
