package txnstate

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file is what a Tracker does when its log has lost records, any of which may have been a marker.

// A message frame does not say whether it is transactional, so the IDs that coordinators give out begin with a tag. One
// in a million of the random IDs of other producers has it too, and is then held back after a loss.
const (
	producerTag  = 0x7478e // below 2^19, so that the ID is positive as Kafka's signed number
	producerBits = 44
)

// NewProducerID makes the ID of a transactional producer from a random number. The ID begins with producerTag, by which
// a partition that has lost records can still recognize transactional messages.
func NewProducerID(random uint64) uint64 {
	return producerTag<<producerBits | random&(1<<producerBits-1)
}

// inDoubt is set in the epoch of a transaction whose TXN_END record may be lost. No coordinator gives out such an epoch,
// so the markers of its producer's later transactions do not match it.
const inDoubt = 1 << 15

// InDoubt reports whether an open transaction with that epoch may have lost its TXN_END record.
func InDoubt(epoch uint16) bool { return epoch&inDoubt != 0 }

// InDoubt reports whether only an operator can end the transaction, because its partition or its coordinator has lost records.
func (o *Open) InDoubt() bool { return o.Orphaned || InDoubt(o.Epoch) }

// MarkOrphaned notes that no coordinator will end a transaction, and reports whether it is still open.
func (tr *Tracker) MarkOrphaned(o Open) bool {
	t := tr.find(o.Producer)
	if t == nil || t.Index != o.Index {
		return false
	}
	t.Orphaned = true
	return true
}

// OriginalEpoch returns the epoch that a transaction had before it came to be in doubt.
func OriginalEpoch(epoch uint16) uint16 { return epoch &^ inDoubt }

// TransactionalProducerOf returns the producer of a frame of messages, if its ID is one that coordinators give out.
func TransactionalProducerOf(f protocol.Frame) (txn.Producer, bool) {
	p, ok := ProducerOf(f)
	return p, ok && p.ID>>producerBits == producerTag && !InDoubt(p.Epoch)
}

// doubtOf returns the made-up producer under which the n-th transaction of p's epoch is kept while its outcome is
// unknown, counted from 0. The epoch has the bit inDoubt, so that the markers of p's later transactions do not end it.
func doubtOf(p txn.Producer, n uint64) txn.Producer {
	return txn.Producer{ID: p.ID + n, Epoch: p.Epoch | inDoubt}
}

// Interrupt is called when records after index are missing from the log. Any of them may have ended an open
// transaction, so each one is put in doubt: its messages so far stay hidden until its outcome is known. It returns the
// producers whose transactions were open.
func (tr *Tracker) Interrupt(index uint64) (interrupted []txn.Producer) {
	for _, t := range tr.sorted() {
		if InDoubt(t.Epoch) {
			continue
		}
		interrupted = append(interrupted, t.Producer)
		tr.doubt(t, index)
	}
	return interrupted
}

// doubt handles an open transaction whose TXN_END record may be lost. It ends the transaction at index, and opens it
// again under a made-up producer (see doubtOf), so that its messages stay hidden and the real producer can begin
// another. A transaction without messages has nothing to hide, and just ends.
func (tr *Tracker) doubt(t *transaction, index uint64) {
	tr.end(t.Producer, index)
	if len(t.ranges) == 0 {
		return
	}
	n := uint64(0)
	for tr.IsOpen(doubtOf(t.Producer, n)) {
		n++
	}
	t.Producer = doubtOf(t.Producer, n)
	tr.begin(t)
}

// LacksBegin reports whether f has messages of a transactional producer without an open transaction.
func (tr *Tracker) LacksBegin(f protocol.Frame) bool {
	p, transactional := TransactionalProducerOf(f)
	return transactional && !tr.IsOpen(p)
}

// AssumeBegin opens a transaction for the frame f, whose TXN_BEGIN record was lost (see LacksBegin), so that its
// messages stay hidden until the transaction ends. Its transactional ID is unknown.
func (tr *Tracker) AssumeBegin(f protocol.Frame) {
	p, _ := ProducerOf(f)
	tr.begin(&transaction{Open: Open{Begin: txn.Begin{Producer: p}, Index: f.Index(), Began: int64(f.Header().Timestamp()), First: NoMessage}})
}

// resolveDoubts ends the producer's transactions in doubt whose outcome the TXN_END record at index proves. That is so
// if the record lists a transaction's first message as aborted, or if it commits an epoch that can have had only one
// transaction.
func (tr *Tracker) resolveDoubts(end *txn.End, index uint64) {
	onlyOneOfEpoch := end.Commit && end.NextEpoch > end.Epoch // such a producer raises its epoch after every transaction
	for n := uint64(0); ; n++ {
		t := tr.find(doubtOf(end.Producer, n))
		if t == nil {
			return
		}
		listed := slices.ContainsFunc(end.Aborted, func(r txn.Range) bool { return r.Base <= t.First && t.First < r.End })
		if onlyOneOfEpoch || listed {
			tr.end(t.Producer, index)
		}
	}
}
