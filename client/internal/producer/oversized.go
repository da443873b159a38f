package producer

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// messageLimit returns the topic's max_message_bytes, or 0 if it is unknown or left to the broker.
func (l *pipeline) messageLimit() int {
	if l.p.cfg.Oversized {
		return 0
	}
	return int(l.topic.maxMessage.Load())
}

// exceedsLimit reports whether a message of size bytes is above messageLimit.
func (l *pipeline) exceedsLimit(size int) bool {
	limit := l.messageLimit()
	return limit != 0 && size > limit
}

// failOversized fails the unsent messages that exceed the topic's limit. A message that names its partition is batched
// before the limit is known, and the broker would refuse its whole run. The caller holds mu.
func (l *pipeline) failOversized() {
	limit := l.messageLimit()
	if l.open != nil && l.open.hasOversized(limit) {
		l.closeBatch()
	}
	// Pop each batch and push it back, which keeps their order. A batch that ends up empty is recycled.
	for range l.queue.Len() {
		b := l.queue.Pop()
		mustStayWhole := b.userBuilt || b.numbered || b.maybeStored
		if !mustStayWhole && b.hasOversized(limit) {
			l.removeOversized(b, limit)
		}
		if b.records > 0 {
			l.queue.Push(b)
			continue
		}
		l.queued -= b.bytes
		l.p.free(0, b.bytes, b.flushEpoch)
		l.recycle(b)
	}
}

// removeOversized fails the messages of an unsent batch that exceed the topic's size limit, and rebuilds the batch from
// the others. Otherwise the broker would refuse the good messages with them. Each failed message becomes a batch of its
// own, so that its callback and buffer space are handled as usual. The caller holds mu.
func (l *pipeline) removeOversized(b *batch, limit int) {
	records, entries := b.iterate(), slices.Clone(b.entries)
	clear(b.entries)
	b.frame, b.sealed = protocol.Batch{Prelude: b.frame.Prelude}, nil
	b.entries, b.records, b.largest = b.entries[:0], 0, 0

	for n := 0; records.Next(); n++ {
		r := &records.Record
		var recipient entry
		if n < len(entries) {
			recipient = entries[n]
		}
		size := MessageSize(r)
		if size <= limit {
			const alreadyReserved = 0
			if err := b.put(&Message{Key: r.Key, Value: r.Value}, r.Headers, recipient, alreadyReserved); err != nil {
				panic("client: a record does not fit its source frame: " + err.Error())
			}
			continue
		}

		failed := &batch{records: 1, bytes: min(size+recordOverhead, b.bytes), flushEpoch: b.flushEpoch}
		failed.setRecipient(recipient)
		b.bytes -= failed.bytes
		l.queued -= failed.bytes
		l.p.addPending(failed.flushEpoch)
		l.resolve(failed, wire.Part{}, TooLarge(size, uint32(limit)))
	}
}

// hasOversized reports whether a message of b exceeds limit; 0 means no limit. It decodes the records only if the
// largest one may be too large. For a batch that the application built, only the total size is known.
func (b *batch) hasOversized(limit int) bool {
	largest := b.largest
	if b.userBuilt {
		largest = b.size()
	}
	if limit == 0 || largest <= limit || b.records == 0 {
		return false
	}
	for records := b.iterate(); records.Next(); {
		if MessageSize(&records.Record) > limit {
			return true
		}
	}
	return false
}

// iterate returns an iterator over the records of b, and encodes the frame first if necessary. b must not be empty.
func (b *batch) iterate() protocol.RecordIter {
	if b.sealed != nil {
		return protocol.Records(b.sealed)
	}
	return protocol.Records(b.frame.Seal())
}

// MessageSize is what counts against max_message_bytes.
func MessageSize(r *protocol.Record) int { return len(r.Key) + len(r.Headers) + len(r.Value) }
