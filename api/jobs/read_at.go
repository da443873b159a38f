package jobs

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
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
		taken, err := readRange(ctx, cl, topic, partition, offsets[from:to], func(i int, r *client.Record) error { return take(from+i, r) })
		if err != nil {
			return err
		}
		from += taken
	}
	return nil
}

// readRange is ReadAt for offsets that lie close together, so that one read usually covers them all. It returns how many
// of them take has got, which is at least one. take gets nil for an offset that the read passes without a record. The read
// ends at a message that retention has removed. Later ones may still exist, because retention keeps those that queues need.
func readRange(ctx context.Context, cl *client.Client, topic string, partition uint32, offsets []uint64,
	take func(i int, r *client.Record) error) (taken int, err error) {
	// passTo gives take the record r, or nil, for the offsets below end that it has not got yet.
	passTo := func(end uint64, r *client.Record) error {
		for ; taken < len(offsets) && offsets[taken] < end; taken++ {
			if err := take(taken, r); err != nil {
				return err
			}
		}
		return nil
	}
	last := offsets[len(offsets)-1]
	for r, err := range cl.Read(ctx, topic, client.OfPartition(partition), client.From(protocol.At(offsets[0])),
		client.Until(protocol.At(last+1)), client.SkipCorrupt(), client.IncludeQueueOnly(), client.CreditBytes(readAhead)) {
		// The read goes on behind the damage, and the offsets within it are then reported as missing.
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged {
			continue
		}
		if outside, ok := errors.AsType[*protocol.Error](err); ok && outside.Code == protocol.OffsetOutOfRange {
			gone := offsets[0] + 1
			if outside.Hint != activity.ThinnedHint { // nothing is left before the partition's start
				gone = max(gone, outside.From)
			}
			err = passTo(gone, nil)
			return taken, err
		}
		if err == nil {
			err = passTo(r.Offset, nil)
		}
		if err == nil {
			err = passTo(r.Offset+uint64(r.Span), r)
		}
		if err != nil {
			return taken, err
		}
	}
	err = passTo(protocol.NoStop, nil)
	return taken, err
}
