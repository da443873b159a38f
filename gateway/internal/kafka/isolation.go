package kafka

import (
	"context"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// The broker hides open and aborted transactions itself, so a Fetch response never lists aborted ones.

// isolation is the isolation level of a Fetch or ListOffsets.
type isolation int8

const (
	readUncommitted isolation = iota
	readCommitted
)

// end returns the offset at which a reader of this isolation level has to wait. With read_committed that is the stable
// end, before the first open transaction. With read_uncommitted it is the visible end, which can lie beyond that.
func (level isolation) end(ends txn.Ends) uint64 {
	if level == readUncommitted {
		return ends.Visible
	}
	return ends.Stable
}

// askOffsets sends OFFSETS, and returns one result for each item of m.
func (b *broker) askOffsets(ctx context.Context, topic string, flags uint16, m *protocol.Offsets) ([]protocol.PartitionOffsets, error) {
	var reply protocol.OffsetsReply
	err := b.ask(ctx, protocol.OpOffsets, flags, topic, m, &reply)
	if err == nil && len(reply.Items) != len(m.Items) {
		err = protocol.Internal
	}
	return reply.Items, err
}

// subscribeFrom starts a subscription without credit, whose deliveries report the partition's stable and visible ends.
func subscribeFrom(ctx context.Context, p *native.Partition, inbox *native.Inbox, offset uint64, level isolation) (*native.Subscription, protocol.SubscribeReply, error) {
	m := protocol.Subscribe{From: protocol.At(offset), Flags: txn.SubscribeEnds}
	if level == readUncommitted {
		m.Flags |= txn.SubscribeUncommitted
	}
	return p.Subscribe(ctx, inbox, m)
}

// appendAbortMarker appends a control batch that moves a consumer to end. librdkafka commits an offset after such a
// batch, but not after an empty one, so its group would otherwise keep a lag behind an aborted transaction.
func appendAbortMarker(out []byte, end uint64) []byte {
	key := kmsg.ControlRecordKey{Type: kmsg.ControlRecordKeyTypeAbort}
	marker := kmsg.Record{Key: key.AppendTo(nil), Value: new(kmsg.EndTxnMarker).AppendTo(nil)}
	withoutLength := marker.AppendTo(nil)[1:] // a length of 0 takes one byte

	b, at := batchOf(end-1, end), len(out)
	b.Attributes, b.NumRecords = transactionalBit|controlBit, 1
	out = kbin.AppendVarintBytes(b.AppendTo(out), withoutLength)
	sealBatch(out[at:], &b)
	return out
}
