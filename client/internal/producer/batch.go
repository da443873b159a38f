package producer

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// entry is the recipient of one record's outcome: a callback, a waiting Send, or neither.
type entry struct {
	fn Callback
	w  *waiter

	emitted      bool // it was published with a HandlerContext of its topic
	onlyObserved bool // fn only serves AfterSend, so Flush must still report a failure
}

// waiter receives the outcome for a blocked Send or SendBatch.
type waiter struct {
	result chan outcome // capacity 1

	// The pipeline's last error and its partition. They are set if the message is withdrawn during a backoff.
	pausedBy  error
	partition uint32
}

const maxSpareWaiters = 4096 // per producer; concurrent Sends beyond it allocate

type outcome struct {
	ack Ack
	err error
}

// batch is one DATA frame of a pipeline, with the recipients of its outcome. It is open, queued, in flight and finally
// resolved; see pipeline.
//
// Ownership: the pipeline, under Producer.mu; frame and sealed belong to the connection's write
// goroutine while the batch is in flight.
type batch struct {
	frame           protocol.Batch
	attr            attributes     // common to all records
	sealed          protocol.Frame // nil = not yet sealed
	entries         []entry        // by record index; records beyond its length have no recipient
	entrySlot       wire.Slot[entry]
	batchFn         Callback // the callback of AsyncBatch, called once for all records
	onlyObserved    bool     // of batchFn; see entry.onlyObserved
	lacksChecksum   bool     // sealed has none yet; see encode
	hasCallback     bool     // batchFn or an entry has a callback
	oneWaiter       bool     // from SendBatch: the only entry stands for all records
	userBuilt       bool     // the application filled the batch, so it is stored or refused whole
	emitted         bool     // a queue's handler published one of its messages; see entry.emitted
	records         int
	largest         int    // no message that put added has more bytes
	bytes           int    // reserved in the producer's budget
	created         int64  // ns of the producer's clock
	flushEpoch      uint32 // parity of the flush epoch
	maybeStored     bool   // an attempt had an unknown outcome, so the batch may be in the log
	checksumRetried bool   // it was refused once with BAD_CHECKSUM; a second refusal is final
	topicRetried    bool   // it was refused once with UNKNOWN_TOPIC; a second refusal is final
	isolated        bool   // it is sent in its own run, to find the bad batch of a refused run
	abandoned       bool   // its recipients were given an error; only the frame is still in use

	presealed  bool   // sealed was encoded early, with the sequence number that preseal predicted
	numbered   bool   // firstSeq is assigned
	firstSeq   uint32 // sequence number of the first record
	runOrdinal uint32 // identifies the run in which the batch was first sent

	lostInLargeRun bool // a connection has ended while the batch was in flight in a large run
	resendInParts  bool // it is numbered, and its large run is sent again in runs of the usual size

	// the result
	base      uint64
	ticket    uint64 // of a scheduled batch
	level     protocol.Level
	duplicate bool
	storedIn  uint32 // the partition of a duplicate's original
	err       error

	unreported  int  // failed records without a recipient
	growsBuffer bool // the broker has acknowledged it, and it counts for bufferGrowth
	aborted     bool // the batch has failed during Close, which counts all of its records as undelivered
}

// put appends a validated message to the batch's frame. e says who gets the message's outcome, and bytes is the buffer
// space that the message has reserved. Recipients are stored by record index, but only up to the last record that has
// one, so that messages without callbacks cost nothing.
func (b *batch) put(m *Message, headers protocol.Headers, e entry, bytes int) error {
	if err := b.frame.Add(m.Key, m.Value, headers); err != nil {
		return err
	}
	if e.fn != nil || e.w != nil {
		for len(b.entries) < b.records { // earlier records have no recipient
			b.entries = b.entrySlot.Append(b.entries, entry{})
		}
		b.entries = b.entrySlot.Append(b.entries, e)
		b.hasCallback = b.hasCallback || e.fn != nil
	}
	b.records++
	b.largest = max(b.largest, len(m.Key)+len(headers)+len(m.Value)) // lets hasOversized skip decoding the records
	b.bytes += bytes
	return nil
}

// size is the length of the frame in bytes.
func (b *batch) size() int {
	if b.sealed != nil {
		return len(b.sealed)
	}
	return b.frame.Size()
}

// encode sets sealed, unless that is done, but leaves out the checksum, which a compressed frame does not need. A frame
// reserves room for a sequence number, which is left out if the batch has neither a number nor IDs.
func (b *batch) encode() {
	if b.sealed != nil {
		return
	}
	if !b.numbered && !b.attr.ids {
		b.frame.Unnumber()
	}
	b.sealed, b.lacksChecksum = b.frame.Unsealed(), true
}

// checksummed returns the encoded frame, for sending it uncompressed.
func (b *batch) checksummed() protocol.Frame {
	if b.lacksChecksum {
		b.sealed.Seal()
		b.lacksChecksum = false
	}
	return b.sealed
}

// remove rebuilds the frame without the records [from, to), and returns those records and their reserved bytes. The
// batch must not be in flight. It serves to withdraw a cancelled message, and to split a batch after a schema violation.
func (b *batch) remove(from, to int) (removed protocol.Batch, bytes int) {
	left := protocol.Batch{Prelude: b.frame.Prelude}
	removed.Prelude = b.frame.Prelude
	if b.sealed == nil {
		b.sealed = b.frame.Seal()
	}
	it := protocol.Records(b.sealed)
	for n := 0; it.Next(); n++ {
		into, r := &left, &it.Record
		if from <= n && n < to {
			into, bytes = &removed, bytes+protocol.RecordSize(r.Key, r.Value, r.Headers)
		}
		if err := into.Add(r.Key, r.Value, r.Headers); err != nil {
			panic("client: a record does not fit its source frame: " + err.Error())
		}
	}
	bytes = min(bytes, b.bytes)
	b.frame, b.sealed, b.records, b.bytes = left, nil, b.records-(to-from), b.bytes-bytes
	b.entries = slices.Delete(b.entries, min(from, len(b.entries)), min(to, len(b.entries)))
	return removed, bytes
}

// reset makes the batch ready to be filled again.
func (b *batch) reset() {
	b.frame.Reset()
	clear(b.entries)
	*b = batch{frame: b.frame, entries: b.entries[:0]}
}
