package partition

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
)

// saveRunning appends the checkpoint section of the jobs that were cancelled or became outdated while they were running.
//
//	any number of ( generation u32 | part that queue.Queue.AppendRunning has written )
func (st *state) saveRunning(dst []byte) []byte {
	for _, generation := range slices.Sorted(maps.Keys(st.queues)) {
		running := st.queues[generation].machine.AppendRunning(nil)
		if len(running) > 0 && st.part.partLog.Allows(meta.LevelRunningJobs) {
			dst = binary.BigEndian.AppendUint32(dst, generation)
			dst = checkpoint.AppendPart(dst, func(b []byte) []byte { return append(b, running...) })
		}
	}
	return dst
}

// restoreRunning reads what saveRunning has appended, after the queues are restored.
func (st *state) restoreRunning(b []byte) error {
	for c := (checkpoint.Reader{Rest: b}); len(c.Rest) > 0; {
		q, running := st.queues[c.U32()], c.Part()
		if c.Bad || q == nil {
			return checkpoint.ErrFormat
		}
		if err := q.machine.RestoreRunning(running); err != nil {
			return err
		}
	}
	return nil
}
