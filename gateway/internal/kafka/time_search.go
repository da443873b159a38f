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

// timeSearch is a search for the first record whose timestamp is at least millis. The broker indexes only the time of the
// append, so the gateway reads records, starting at the first one that was appended since millis (decision 170).
type timeSearch struct {
	partitionName
	topicID uint64
	epoch   uint32 // of the log; it changes when offsets may be given out again
	millis  int64
}

// timedOffset is the result of a timeSearch.
type timedOffset struct{ offset, millis int64 }

var noOffset = timedOffset{-1, -1}

// searchTime runs a search. at.Offset is the first record that was appended since millis.
func (c *conn) searchTime(ctx context.Context, topic string, at protocol.PartitionOffsets, millis int64) (timedOffset, error) {
	id, err := c.broker.topicID(ctx, topic)
	if err != nil {
		return noOffset, err
	}
	if err := c.request.reserve(ctx, searchMemory); err != nil {
		return noOffset, err
	}
	defer c.request.unreserve(searchMemory)
	s := timeSearch{partitionName{topic, int32(at.Partition)}, id, at.Epoch, millis}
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
	cur, inbox := &cursor{name: s.partitionName, next: min(from, to)}, native.NewInbox()
	defer cur.stop()
	if err := cur.subscribe(ctx, b, inbox); err != nil {
		return noOffset, from, err
	}
	next = from
	for credit := frameSize; cur.err == nil && next < to; credit = min(2*credit, protocol.MaxDeliver) {
		cur.grant(credit)
		arrived, err := inbox.Wait(ctx, nil, nil)
		if err != nil {
			return noOffset, next, err
		}
		for _, d := range arrived {
			cur.accept(d)
		}
		for _, d := range cur.queue {
			for rest := d.Frames; len(rest) > 0; rest = rest[len(firstFrame(rest)):] {
				if found, err := s.inFrame(firstFrame(rest), from, to); err != nil || found != noOffset {
					return found, next, err
				}
			}
		}
		if cur.err == nil { // a denial discards frames that were not searched
			next = min(cur.received, to)
		}
		cur.discard()
	}
	return noOffset, next, cur.err
}

func (s timeSearch) inFrame(f protocol.Frame, from, to uint64) (timedOffset, error) {
	if f.Opcode() != 0 {
		return noOffset, nil
	}
	it := protocol.Records(f)
	for r := &it.Record; it.Next() && r.Offset < to; {
		if millis, _, _ := timeOf(r); r.Offset >= from && millis >= s.millis {
			return timedOffset{int64(r.Offset), millis}, nil
		}
	}
	return noOffset, it.Err()
}
