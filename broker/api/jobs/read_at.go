package jobs

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// lookupGap is the largest gap between two offsets that one read covers. Beyond it, a second read is cheaper.
const lookupGap = 4096

// readAhead is the credit of a lookup, in bytes. It is small because a page often ends after a few messages.
const readAhead = 256 << 10

// ReadAt reads the messages at ascending offsets of a partition and calls take for each in
// their order, with a nil record for one that is gone or damaged. The record is valid
// during the call.
func ReadAt(ctx context.Context, cl *client.Client, topic string, partition uint32, offsets []uint64, take func(i int, r *client.Record) error) error {
	return readRanges(ctx, cl, topic, partition, offsets, lookupGap, take)
}

// readRanges is ReadAt with another limit on the gap between two offsets that one read covers.
func readRanges(ctx context.Context, cl *client.Client, topic string, partition uint32, offsets []uint64, gap uint64,
	take func(i int, r *client.Record) error) error {
	for from := 0; from < len(offsets); {
		to := from + 1
		// Offsets that lie close together share one read, which is cheaper than a subscription for each.
		for to < len(offsets) && offsets[to]-offsets[to-1] <= gap {
			to++
		}
		if err := readRange(ctx, cl, topic, partition, offsets[from:to], func(i int, r *client.Record) error { return take(from+i, r) }); err != nil {
			return err
		}
		from = to
	}
	return nil
}

// readRange is ReadAt for offsets that lie close together, so that one read covers them all. take gets nil for an
// offset that the read passes without a record. If retention has removed the first offsets, the read starts again at
// the partition's new start.
func readRange(ctx context.Context, cl *client.Client, topic string, partition uint32, offsets []uint64, take func(i int, r *client.Record) error) error {
	// next is the index of the first offset that take has not got yet. gone reports the offsets below before as missing.
	next := 0
	gone := func(before uint64) error {
		for ; next < len(offsets) && offsets[next] < before; next++ {
			if err := take(next, nil); err != nil {
				return err
			}
		}
		return nil
	}
	last := offsets[len(offsets)-1]
	for r, err := range cl.Read(ctx, topic, client.OfPartition(partition), client.From(protocol.At(offsets[0])),
		client.Until(protocol.At(last+1)), client.SkipCorrupt(), client.IncludeQueueOnly(), client.CreditBytes(readAhead)) {
		// The read goes on behind the damage, and gone then reports the offsets within it.
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue
		}
		if outside, ok := errors.AsType[*protocol.Error](err); ok && outside.Code == protocol.OffsetOutOfRange {
			// Retention has removed some offsets. Those from the partition's new start (outside.From) on are still there.
			before := next
			if err := gone(outside.From); err != nil {
				return err
			}
			// Either no offset is left, or none was below the new start, so that reading again would fail in the same
			// way.
			if next == before || next == len(offsets) {
				break
			}
			return readRange(ctx, cl, topic, partition, offsets[next:], func(i int, r *client.Record) error { return take(next+i, r) })
		}
		if err != nil {
			return err
		}
		if err := gone(r.Offset); err != nil {
			return err
		}
		for ; next < len(offsets) && offsets[next] < r.Offset+uint64(r.Span); next++ {
			if err := take(next, r); err != nil {
				return err
			}
		}
	}
	return gone(protocol.NoStop)
}
