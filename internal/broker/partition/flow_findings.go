package partition

import (
	"github.com/millrace-mq/millrace/internal/broker/batches"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file finds the flows that a queue's diagnosis names.

// sampledRanges bounds the parts whose keys one diagnosis reads.
const sampledRanges = 8

// keylessBatch returns the job of the first batch whose parts have no key, if a later batch has such parts too. A fair
// queue delivers all of those in the order of the log. state.mu is held.
func (q *queueState) keylessBatch(log *storage.Log) *activity.Job {
	if log == nil || q.spec.Settings.Get(protocol.SettingFair) == 0 || q.batches.Callbacks() < 2 {
		return nil
	}
	var first *batches.Batch
	members := q.batches.MembersInOrder(q.machine)
	for range sampledRanges {
		base, end := members.Next()
		if base == end {
			break
		}
		b := q.batches.Owner(end - 1)
		if b == nil || b == first || !q.isReadyWithoutKey(log, end-1) {
			continue
		}
		if first != nil {
			return &activity.Job{Partition: q.part.number, Offset: first.Parent, Waiting: first.Unfinished(q.machine)}
		}
		first = b
	}
	return nil
}

func (q *queueState) isReadyWithoutKey(log *storage.Log, offset uint64) bool {
	items, _ := q.machine.Peek(protocol.StateAny, offset, 1, nil)
	if len(items) == 0 || items[0].Offset != offset || items[0].State != protocol.StateReady {
		return false
	}
	record, _, err := logread.Record(q.part.state.reader(log), offset)
	return err == nil && record.Key == nil
}
