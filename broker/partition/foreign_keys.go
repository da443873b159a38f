package partition

import (
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/flows"
	"github.com/millrace-mq/millrace/protocol"
)

// foreignKeys lets a queue report that its limit for each key may be exceeded. The steps of a batch stay in one
// partition, even if their keys belong to other partitions. Other jobs with those keys can run there without this
// partition knowing. While the queue has such steps, it reports activity.RuleKeyLimit. Nothing is stored, because a
// queue reads all keys again after a restart or a change of its settings.
type foreignKeys struct {
	end   uint64 // the offset after the last such step
	until int64  // steady time until which they are reported
}

// hadForeignKeys reports whether the queue has, or recently had, batch members whose keys belong to another partition.
// The limit for each key may be exceeded for those keys, so the diagnosis warns of it. While such members may be
// unsettled, each call prolongs the warning.
func (q *queueState) hadForeignKeys(now int64) bool {
	k := &q.suspension.foreignKeys
	if q.flows.Batches.Empty() || q.machine.Floor() >= k.end {
		k.end = 0
	} else {
		k.until = now + int64(activity.Interval)
	}
	return now < k.until
}

// noteForeignKey is called for each job whose key the queue reads. It notes a member of a batch whose key belongs to
// another partition, because other jobs of that key can run there at the same time, and the queue must report that its
// limit for each key may be exceeded.
func (q *queueState) noteForeignKey(offset uint64, record *protocol.Record) {
	if record.Key == nil || q.flows.Batches.Empty() || !q.machine.HoldsKeysBack() {
		return
	}
	p := q.part
	isMember := q.flows.Batches.MembersEnd(offset) > offset
	if isMember && flows.PartitionOfKey(p.topic, record.Key) != p.number {
		k := &q.suspension.foreignKeys
		k.end = max(k.end, offset+1)
		k.until = p.rt.Clock.Steady() + int64(activity.Interval)
	}
}
