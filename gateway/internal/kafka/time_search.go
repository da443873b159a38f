package kafka

import (
	"context"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// searchMemory is the bytes that a search reserves for its pages of timestamps.
const searchMemory = 2 * protocol.MaxDeliver

// logName names a log in which an offset always has the same record.
type logName struct {
	partitionName
	topicID uint64
	epoch   uint32 // it changes when offsets may be given out again
}

// timeSearch is a search for the first record whose timestamp is at least millis. The broker indexes only the time of the
// append, so the gateway reads the timestamps.
type timeSearch struct {
	logName
	millis int64
}

// timedOffset is the result of a timeSearch.
type timedOffset struct{ offset, millis int64 }

var noOffset = timedOffset{-1, -1}

// searchTime finds the first record whose timestamp is at least millis, or the record with the highest timestamp if
// millis is the special value highest. at has the partition's start and end. The progress is kept, so if ctx ends
// first, the client's next attempt continues the search.
func (c *conn) searchTime(ctx context.Context, log logName, at protocol.PartitionOffsets, millis int64) (timedOffset, error) {
	if err := c.request.reserve(ctx, searchMemory); err != nil {
		return noOffset, err
	}
	defer c.request.unreserve(searchMemory)
	if millis == highest {
		return c.highestTime(ctx, log, at)
	}
	return c.searchIndexed(ctx, timeSearch{log, millis}, at)
}

// scan returns the first match in a range of offsets. No record of the range before next matches, also after an error.
func (s timeSearch) scan(ctx context.Context, b *broker, from, to uint64) (found timedOffset, next uint64, err error) {
	found = noOffset
	next, err = b.readTimes(ctx, s.partitionName, from, to, func(r timedOffset) bool {
		if r.millis >= s.millis {
			found = r
		}
		return found == noOffset
	})
	return found, next, err
}

// timeVisitor is called with a record, and reports whether to go on.
type timeVisitor func(r timedOffset) bool

// readTimes calls visit with the offset and timestamp of each record in [from, to), until visit returns false. next is
// where a later call should continue, also after an error: visit has accepted every record before it.
func (b *broker) readTimes(ctx context.Context, name partitionName, from, to uint64, visit timeVisitor) (next uint64, err error) {
	var page kafkawire.RecordTimesPage
	for next = from; next < to; next = page.Next {
		if err := b.ask(ctx, protocol.OpRecordTimes, 0, name.topic, &kafkawire.RecordTimesRequest{Partition: uint32(name.partition), From: next, To: to}, &page); err != nil {
			return next, err
		}
		for _, it := range page.Items {
			if !visit(timedOffset{int64(it.Offset), it.Millis}) {
				return it.Offset, nil
			}
		}
	}
	return next, nil
}
