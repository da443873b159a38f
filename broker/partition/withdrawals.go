package partition

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// reportedCounts returns the queue's counts for users. The state machine settles filtered and skipped messages as if
// they were acked, but no worker has handled them. Both stay in Accepted, because gateways add it to the queue's
// start to find its end.
func (q *queueState) reportedCounts() protocol.QueueCounts {
	c := q.counts()
	c.Acked -= min(c.Acked, q.machine.Withdrawals().Skipped+q.filter.Filtered())
	return c
}

// QueueOutcomes returns, by name, the outcomes of the queues with these generations. An unavailable partition has none.
func (p *Core) QueueOutcomes(generations []uint32) map[string]settingrules.Outcomes {
	if p.partLog.Unavailable() != nil {
		return nil
	}
	st, err := p.openState()
	if err != nil {
		return nil
	}
	defer st.Unlock()
	return st.queueOutcomes(generations)
}

// queueOutcomes is QueueOutcomes for the locked state. It does not wait for a queue's backfill or filter, so that one
// queue cannot delay a list.
func (st *state) queueOutcomes(generations []uint32) map[string]settingrules.Outcomes {
	byName := make(map[string]settingrules.Outcomes)
	for _, generation := range generations {
		if q := st.queues[generation]; q != nil {
			w := q.machine.Withdrawals()
			byName[q.spec.Name] = settingrules.Outcomes{Generation: generation, Partition: st.part.number,
				Cancelled: w.Cancelled, Purged: w.Purged, Replaced: w.Superseded, Skipped: w.Skipped}
		}
	}
	return byName
}

// saveWithdrawals appends the checkpoint section.
//
//	any number of ( generation u32 | purged u64 | skipped u64 )
func (st *state) saveWithdrawals(dst []byte) []byte {
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		if w := st.queues[generation].machine.Withdrawals(); w.Purged > 0 || w.Skipped > 0 {
			dst = binary.BigEndian.AppendUint32(dst, generation)
			dst = binary.BigEndian.AppendUint64(dst, w.Purged)
			dst = binary.BigEndian.AppendUint64(dst, w.Skipped)
		}
	}
	return dst
}

// restoreWithdrawals reads what saveWithdrawals has appended, after the queues are restored.
func (st *state) restoreWithdrawals(b []byte) error {
	for c := (checkpoint.Reader{Rest: b}); len(c.Rest) > 0; {
		q, purged, skipped := st.queues[c.U32()], c.U64(), c.U64()
		if c.Bad || q == nil || !q.machine.RestoreWithdrawals(purged, skipped) {
			return checkpoint.ErrFormat
		}
	}
	return nil
}
