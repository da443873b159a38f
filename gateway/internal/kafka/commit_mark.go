package kafka

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol"
)

// Kafka stores any number as a group's offset, but the broker stores none that is negative or beyond the end of the
// partition. Such a commit leaves the native offset where it is, and puts a mark before its metadata, from which
// OffsetFetch restores what the client committed.

// noOffsetMark is the mark of a negative offset, which Kafka clients read as "no offset".
const noOffsetMark = "\xffkafka-no-offset\xff"

// beyondMark begins the mark of an offset beyond the end. That offset follows in decimal, and then beyondMarkEnd.
//
// It names the native offset, so that it means nothing if a native client commits it again with another offset.
func beyondMark(native uint64) string { return fmt.Sprintf("millrace-offset(%d)=", native) }

const beyondMarkEnd = ";"

// storeOffsets commits positions with store, which notes each result in its position. Offsets without a native form are
// converted. Only a partition's leader knows its end, so an offset beyond that is converted after the leader has refused
// it, and store is then called again.
func (c *conn) storeOffsets(ctx context.Context, group string, all positions, store func(positions)) {
	negative := slices.DeleteFunc(all.with(nil), func(p *position) bool { return int64(p.Offset.Offset) >= 0 })
	c.toNative(ctx, group, negative)
	// NoStop is left where the group has no offset to keep, and so there is nothing to store.
	due := slices.DeleteFunc(slices.Clone(all), func(p *position) bool { return p.Offset.Offset == protocol.NoStop })
	store(due)

	refused := due.with(protocol.OffsetOutOfRange)
	if len(refused) == 0 {
		return
	}
	// If a partition is named twice, its last offset counts, and the second attempt must not replace that.
	beyond := due.lastOfEach().with(protocol.OffsetOutOfRange)
	for _, p := range refused {
		p.err = nil
	}
	if len(beyond) == 0 {
		return
	}
	c.warn("a Kafka client commits beyond the end of a partition, so Kafka consumers may skip messages", "group", group,
		fmt.Errorf("offset %d of %s/%d", beyond[0].Offset.Offset, beyond[0].Topic, beyond[0].Partition))
	c.toNative(ctx, group, beyond)
	store(beyond)
}

// toNative converts positions whose offsets are negative or beyond the end into ones that the broker can store. -2
// becomes the start of the partition. Any other keeps the group's offset and marks it.
func (c *conn) toNative(ctx context.Context, group string, all positions) {
	if len(all) == 0 {
		return
	}
	all.with(nil).eachTopic(func(topic string, list positions) {
		stored, err := c.broker.committed(ctx, group, topic, list.partitions())
		list.fail(err)
		for _, p := range list.with(nil) {
			offset := int64(p.Offset.Offset)
			switch now, exists := stored[int32(p.Partition)]; {
			case !exists:
				p.err = kerr.UnknownTopicOrPartition
			case offset == earliest:
				p.Offset.Offset, p.err = c.broker.startOf(ctx, p.name())
			case offset >= 0 && now.Committed == protocol.NoStop:
				// The mark needs a native offset, and only the start skips no message.
				var start uint64
				start, p.err = c.broker.startOf(ctx, p.name())
				p.mark(start)
			default:
				p.mark(now.Committed)
			}
		}
	})
}

func (b *broker) startOf(ctx context.Context, name partitionName) (uint64, error) {
	partition, err := b.open(ctx, name)
	if err != nil {
		return 0, err
	}
	defer partition.Close()
	return partition.Start, nil
}

// mark replaces the position's offset with a native one, and records the former in the metadata.
func (p *position) mark(native uint64) {
	mark := noOffsetMark
	if int64(p.Offset.Offset) >= 0 {
		mark = beyondMark(native) + strconv.FormatUint(p.Offset.Offset, 10) + beyondMarkEnd
	}
	p.Offset.Offset, p.Metadata = native, append([]byte(mark), p.Metadata...)
	p.marked = true
}

// wouldMove reports whether the position was marked to keep a native offset that the group has since left, for example
// by a seek. Storing it could then make native readers skip messages.
func (p *position) wouldMove(native uint64) bool {
	return p.marked && native != p.Offset.Offset
}

// setStored fills in the position from what the broker has stored, and undoes mark. A negative offset becomes NoStop,
// which Kafka clients read as -1.
func (p *position) setStored(native uint64, metadata []byte) {
	p.Offset.Offset, p.Metadata = native, metadata
	if rest, marked := bytes.CutPrefix(metadata, []byte(noOffsetMark)); marked {
		p.Offset.Offset, p.Metadata = protocol.NoStop, rest
		return
	}
	rest, marked := bytes.CutPrefix(metadata, []byte(beyondMark(native)))
	if !marked {
		return
	}
	digits, rest, ended := bytes.Cut(rest, []byte(beyondMarkEnd))
	if offset, err := strconv.ParseUint(string(digits), 10, 63); ended && err == nil {
		p.Offset.Offset, p.Metadata = offset, rest
	}
}
