package kafka

import (
	"context"

	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	lookBack     = 1000                    // offsets without a match after which a search goes no further back
	searchMemory = 2 * protocol.MaxDeliver // bytes that a search reserves for its deliveries
)

// logName names a log in which an offset always has the same record.
type logName struct {
	partitionName
	topicID uint64
	epoch   uint32 // it changes when offsets may be given out again
}

// timeSearch is a search for the first record whose timestamp is at least millis. The broker indexes only the time of the
// append, so the gateway reads records (decision 170).
type timeSearch struct {
	logName
	millis int64
}

// timedOffset is the result of a timeSearch.
type timedOffset struct{ offset, millis int64 }

var noOffset = timedOffset{-1, -1}

// searchTime runs a search, also for the highest timestamp. at.Offset is the first record that was appended since millis.
// budget is how many more bytes the request may add to indexes.
func (c *conn) searchTime(ctx context.Context, topic string, at protocol.PartitionOffsets, millis int64, budget *int) (timedOffset, error) {
	id, err := c.broker.topicID(ctx, topic)
	if err != nil {
		return noOffset, err
	}
	if err := c.request.reserve(ctx, searchMemory); err != nil {
		return noOffset, err
	}
	defer c.request.unreserve(searchMemory)
	s := timeSearch{logName{partitionName{topic, int32(at.Partition)}, id, at.Epoch}, millis}
	if millis == highest {
		return c.highestTime(ctx, s.logName, at)
	}
	if found, err := c.searchIndexed(ctx, s, at, budget); err != errNotIndexed {
		return found, err
	}
	if found, err := s.before(ctx, c.broker, at); err != nil || found != noOffset {
		return found, err
	}
	// Copied history can take longer to read than one request has. The client's next attempt continues.
	searched := entry(&c.server.searched, s)
	found, next, err := s.scan(ctx, c.broker, max(at.Offset, searched.Load()), at.End)
	searched.Store(next)
	return found, err
}

// before finds a record that was appended before the time, by a producer whose clock was ahead.
func (s timeSearch) before(ctx context.Context, b *broker, at protocol.PartitionOffsets) (timedOffset, error) {
	first := noOffset
	for to, step := at.Offset, uint64(lookBack); to > at.Start; step *= 2 {
		from := to - min(step, to-at.Start)
		found, _, err := s.scan(ctx, b, from, to)
		if err != nil || found == noOffset {
			return first, err
		}
		first, to = found, from
		if uint64(found.offset)-from >= lookBack {
			break
		}
	}
	return first, nil
}

// scan returns the first match in a range of offsets. No record of the range before next matches, also after an error.
func (s timeSearch) scan(ctx context.Context, b *broker, from, to uint64) (found timedOffset, next uint64, err error) {
	found = noOffset
	next, err = b.readTimes(ctx, s.partitionName, from, to, func(r timedOffset, _ int) bool {
		if r.millis >= s.millis {
			found = r
		}
		return found == noOffset
	})
	return found, next, err
}

// timeVisitor is called with a record and its size in bytes, and reports whether to go on.
type timeVisitor func(r timedOffset, size int) bool

// readTimes visits the records in a range of offsets. visit has returned true for all before next, also after an error.
func (b *broker) readTimes(ctx context.Context, name partitionName, from, to uint64, visit timeVisitor) (next uint64, err error) {
	cur, inbox := &cursor{name: name, next: min(from, to)}, native.NewInbox()
	defer cur.stop()
	if err := cur.subscribe(ctx, b, inbox); err != nil {
		return from, err
	}
	next = from
	for credit := frameSize; cur.err == nil && next < to; credit = min(2*credit, protocol.MaxDeliver) {
		cur.grant(credit)
		arrived, err := inbox.Wait(ctx, nil, nil)
		if err != nil {
			return next, err
		}
		for _, d := range arrived {
			cur.accept(d)
		}
		for _, d := range cur.queue {
			for rest := d.Frames; len(rest) > 0; rest = rest[len(firstFrame(rest)):] {
				if more, err := visitTimes(firstFrame(rest), from, to, visit); err != nil || !more {
					return next, err
				}
			}
		}
		if cur.err == nil { // a denial discards frames that were not searched
			next = min(cur.received, to)
		}
		cur.discard()
	}
	return next, cur.err
}

func visitTimes(f protocol.Frame, from, to uint64, visit timeVisitor) (more bool, err error) {
	if f.Opcode() != 0 {
		return true, nil
	}
	it := protocol.Records(f)
	for r := &it.Record; it.Next() && r.Offset < to; {
		millis, _, _ := timeOf(r)
		if r.Offset >= from && !visit(timedOffset{int64(r.Offset), millis}, minRecord+len(r.Key)+len(r.Value)+len(r.Headers)) {
			return false, nil
		}
	}
	return true, it.Err()
}
