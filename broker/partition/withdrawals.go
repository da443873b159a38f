package partition

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
)

// reportedCounts returns the queue's counts for users. The state machine settles filtered and skipped messages as if
// they were acked, but no worker has handled them. A skipped one was never a job of this queue, so it does not count
// as accepted either. The jobs that a replay has yet to take again count as ready, because a change can remove them.
func (q *queueState) reportedCounts() protocol.QueueCounts {
	c, skipped := q.counts(), q.machine.Withdrawals().Skipped
	unreached := q.unreachedJobs()
	c.Ready += unreached
	c.Accepted += unreached
	c.Accepted -= skipped
	c.Acked -= min(c.Acked, skipped+q.filter.Filtered())
	return c
}

// saveWithdrawals appends the checkpoint section.
//
//	any number of ( generation u32 | purged u64 | skipped u64 )
func (st *state) saveWithdrawals(dst []byte) []byte {
	if !st.part.partLog.Allows(meta.LevelSavedWithdrawals) {
		return dst
	}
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
