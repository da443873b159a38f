package queue

import "github.com/millrace-mq/millrace/protocol"

// PlanAcks fills rec with what Settle would record for acks of disjoint ranges, and changes nothing. The caller
// appends the record and then calls ApplySettle, so the acks take effect together or not at all.
//
// Errors: those of Settle, for the first item that it would refuse.
func (q *Queue) PlanAcks(consumer uint64, acks []protocol.SettleItem, now int64, rec *protocol.SettleRecord) error {
	rec.Reset(q.generation)
	for i := range acks {
		it := &acks[i]
		h, err := q.leaseFor(consumer, it)
		if err != nil {
			return err
		}
		appendItem(rec, &protocol.Settled{Verb: protocol.SettledAcked, Lease: it.Lease, Base: it.Base, Records: it.Records, Attempts: h.attempts, At: uint64(now)})
	}
	return nil
}
