package kafka

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
)

// A partition remembers the sequence numbers of a limited number of producers, and evicts the one idle longest when it
// needs room. It can then no longer detect that producer's duplicates.

const (
	// maxUnacknowledged is how many batches Kafka lets an idempotent producer have in flight to a partition.
	maxUnacknowledged = 5

	// recentBatch is the age up to which a batch was created after its producer's eviction. The other half of the time
	// for which a partition remembers every producer allows for a wrong clock.
	recentBatch = producerstate.Settle / 2
)

// doubtfulBatches are the batches of an evicted producer that a writer has refused because they may be stored already.
type doubtfulBatches struct {
	from      producerEpoch
	checksums []int32
}

// mayPredateEviction reports whether the batch may be a retry of one that the partition stored before it evicted the
// producer from its full table. The partition could no longer recognize such a duplicate.
func (b *batch) mayPredateEviction(now time.Time) bool {
	if b.numbering != byClient || b.transactional() { // a producer with an open transaction is not evicted
		return false
	}
	in, _ := readBatch(b.records) // convert has checked it
	if now.Sub(time.UnixMilli(in.FirstTimestamp)).Abs() < recentBatch {
		return false
	}
	// Applications may set old timestamps, and some clients keep their epoch after an error. They continue once all
	// batches that they can have had in flight are refused.
	refused := &b.writer.inDoubt
	allRefused := refused.from == b.from && len(refused.checksums) == maxUnacknowledged
	return !allRefused || slices.Contains(refused.checksums, in.CRC)
}

// refuseInDoubt fails a batch that may already be stored, with a code that clients do not retry. After
// UNKNOWN_PRODUCER_ID or OUT_OF_ORDER_SEQUENCE_NUMBER, they would send it again under a new epoch and could store it
// twice. The batch's checksum is remembered, so that mayPredateEviction can tell it from later batches.
func (b *batch) refuseInDoubt() {
	refused := &b.writer.inDoubt
	if refused.from != b.from {
		*refused = doubtfulBatches{from: b.from}
	}
	in, _ := readBatch(b.records) // convert has checked it
	if !slices.Contains(refused.checksums, in.CRC) {
		refused.checksums = append(refused.checksums, in.CRC)
	}
	b.err = refuse(kerr.UnknownServerError, "the batch may have been stored: the partition has forgotten its producer, because it has too many")
}
