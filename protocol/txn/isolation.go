package txn

import "github.com/millrace-mq/millrace/protocol"

// Readers get only committed messages unless they ask otherwise. They stop at the stable offset, which is the first
// message of the oldest open transaction, or else the visible end.

// FeatureIsolation in the reply to HELLO means that the broker knows the flags in this file.
const FeatureIsolation uint64 = 1 << 60

// Bits of protocol.Subscribe.Flags.
const (
	// SubscribeUncommitted delivers everything up to the visible end, including open and aborted transactions.
	SubscribeUncommitted uint16 = 8
	// SubscribeEnds adds Ends as the payload of each DELIVER.
	SubscribeEnds uint16 = 16
)

// Flags of an OFFSETS request. With OffsetsVisibleEnd alone, the item of protocol.End has both ends.
const (
	// OffsetsVisibleEnd makes End in the reply the visible end instead of the stable offset.
	OffsetsVisibleEnd uint16 = 4
	// OffsetsUncommitted resolves the positions as SubscribeUncommitted does.
	OffsetsUncommitted uint16 = 8
)

// CommittedStable is the COMMITTED request flag that refuses with protocol.UnstableOffset while a transaction holds an
// offset of the group in one of the partitions.
const CommittedStable uint16 = 1

// EndsSize is the length of an encoded Ends in bytes.
const EndsSize = minSizeEnds

// Ends is how far a partition can be read at each level of isolation.
//
//wire:message unlisted,label=ends of a DELIVER
type Ends struct{ Stable, Visible uint64 }

// AppendTo appends the message to dst.
func (m Ends) AppendTo(dst []byte) []byte { return m.appendTo(dst) }

// abortedFrame is a sparse frame of one offset without a record.
var abortedFrame = func() []byte {
	var one protocol.Batch
	if err := one.Add(nil, nil, nil); err != nil {
		panic(err)
	}
	frame, _, err := protocol.AppendSparse(nil, one.Seal(), func(*protocol.Record) bool { return false })
	if err != nil {
		panic(err)
	}
	return frame
}()

// AppendAborted appends the frame that readers get in place of aborted messages that end before the offset end. Like
// the placeholder of a compacted range, it has their last offset and no record, so that groups commit past them.
// appended, in ns since 1970, must not precede their append time, or clients would suspect a lost suffix.
func AppendAborted(dst []byte, end, appended uint64) []byte {
	out := append(dst, abortedFrame...)
	stamp := protocol.Stamp{Offset: end - 1, Timestamp: appended}
	stamp.Apply(out[len(dst):])
	return out
}

// IsAborted reports whether a delivered frame is the placeholder that AppendAborted makes for aborted messages. It
// differs from a compacted frame by its index 0, which no stored frame has.
func IsAborted(f protocol.Frame) bool {
	return f.Index() == 0 && f.Prelude().Layout == protocol.LayoutSparse
}
