package group

import "github.com/millrace-mq/millrace/protocol"

// maxBatchBytes bounds the decompressed size of a batch with more than one record. The broker applies the same limit
// to a delivery, but counts stored bytes and cannot split a frame.
const maxBatchBytes = protocol.MaxDeliver

// cutToLimit shortens the batch to its limit, but leaves it at least one record. The rest becomes the partition's next batch.
// A batch ends inside a frame only if that frame alone exceeds the limit.
func (b *Batch) cutToLimit() {
	whole := b.end.Load()
	end := min(b.fitting(whole), whole)
	b.spare = whole - end
	b.end.Store(end)
}

// fitting returns the end of the records that fit in the batch's limit, which is whole if all do. It counts their
// decompressed bytes in b.bytes. It looks at single records only if the first frame alone is too large.
func (b *Batch) fitting(whole uint64) uint64 {
	for f := range b.frames {
		base, _ := f.Span()
		if size := f.DecompressedSize(); b.bytes+size <= b.limit {
			b.bytes += size
			continue
		}
		if b.bytes > 0 { // end before this frame, instead of decompressing it for a part
			return base
		}
		// The first frame alone exceeds the limit, so take records from it while they fit, but at least one. Damage is
		// ignored here, because Records reports it.
		for it := protocol.Records(b.decompressed(f)); it.Next(); {
			r := &it.Record
			if r.Offset+uint64(r.Span) <= b.first {
				continue
			}
			size := protocol.RecordSize(r.Key, r.Value, r.Headers)
			if b.bytes > 0 && b.bytes+size > b.limit {
				return r.Offset
			}
			b.bytes += size
		}
		b.bytes = max(b.bytes, 1) // the next frame must not count as the first
	}
	return whole
}

// shrink makes later batches of this delivery smaller, after a transaction with the results of that many offsets was
// refused as too large. It aims at half of what would have fitted, so a loop that goes on gets a batch that it can
// commit.
func (b *Batch) shrink(offsets uint64, refusal *protocol.Error) {
	callPart := float64(offsets) / float64(b.end.Load()-b.first) / 2
	if refusal.Actual > refusal.Limit {
		callPart *= float64(refusal.Limit) / float64(refusal.Actual)
	}
	b.limit = int(float64(b.bytes) * callPart)
}
