package queue

import (
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// ReasonPurged is the reason that Purge records.
const ReasonPurged = "purged"

// Withdrawn reports whether a message that counts as expired for this reason was purged, cancelled or superseded.
func Withdrawn(reason string) bool {
	return strings.HasPrefix(reason, ReasonPurged) || strings.HasPrefix(reason, jobwire.ReasonSuperseded)
}

// Purge settles the unsettled messages below end, oldest first, and ends their leases. They count as expired and get
// no dead letter. Those that were already dying count as dead, the only outcome that a replay accepts for them.
//
// Bounds: it stops when rec has RecordItems. The owner calls it again while Floor is below end.
func (q *Queue) Purge(end uint64, now int64, rec *protocol.SettleRecord) (purged uint64) {
	q.sweep(q.floor, end, stateUnsettled, rec, func(p *piece) {
		s := protocol.Settled{Verb: protocol.SettledExpired, Base: p.base, Records: uint32(p.end - p.base), Attempts: p.attempts,
			At: uint64(now), Reason: ReasonPurged}
		switch p.state {
		case stateLease:
			s.Lease = p.leasedRange.id
		case stateDying:
			s.Verb = protocol.SettledDead
		}
		purged += p.end - p.base
		q.detach(p)
		q.transition(&s, p)
		appendItem(rec, &s)
	})
	return purged
}

// PurgeDying settles a dying message without waiting for its dead letter. As in Purge, it counts as dead.
func (q *Queue) PurgeDying(offset uint64, rec *protocol.SettleRecord) {
	q.settleOne(offset, stateDying, protocol.Settled{Verb: protocol.SettledDead, Reason: ReasonPurged}, rec)
}
