package producerstate

import (
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Replay applies a frame of the log: a message batch, a SCHEDULE, PRODUCER or TXN_END record. It validates nothing,
// because the log is authoritative. changed is false if the frame has no producer.
//
// Errors: a PRODUCER or TXN_END record that cannot be read.
func (t *Table) Replay(f protocol.Frame) (changed bool, err error) {
	switch f.Opcode() {
	case protocol.ControlNone:
		id, epoch, first, ok := f.Producer()
		prelude := f.Prelude()
		// Skip a batch without a producer. Also skip a delayed batch that has fired, which has a ticket and is no redrive:
		// it was already counted with its SCHEDULE record.
		if redriven := prelude.RedriveMark() != protocol.NotRedriven; !ok || prelude.Flags&protocol.FlagTicket != 0 && !redriven {
			return false, nil
		}
		t.replayed(id, epoch, f.Header().Timestamp(), seqRange{base: f.Header().Offset(), first: first, count: f.Header().RecordCount()})
		return true, nil
	case protocol.ControlSchedule:
		// A SCHEDULE record with a ticket is a copy that was carried forward, and the original record was counted.
		if f.Prelude().Flags&protocol.FlagTicket != 0 {
			return false, nil
		}
		held, err := protocol.Scheduled(f)
		if err != nil {
			return false, nil // the error is reported when the batch fires
		}
		if id, epoch, first, ok := held.Producer(); ok {
			t.replayed(id, epoch, f.Header().Timestamp(), seqRange{base: f.Index(), first: first, count: held.Header().RecordCount(), ticket: true, each: held.Header().RecordCount() == 1})
			return true, nil
		}
	case protocol.ControlProducer:
		var r protocol.ProducerRecord
		if err := r.Decode(f.Body()); err != nil {
			return false, err
		}
		// This form of the record says that the producer has closed.
		if string(f.Key()) == closedKey {
			return t.removeClosed(r.ProducerID), nil
		}
		p := t.obtain(r.ProducerID, r.Epoch)
		t.use(p, f.Header().Timestamp())
		p.begin(r.Epoch)
		t.claimed(p, r.Claim)
		return true, nil
	case protocol.ControlTxnEnd:
		// The end of a transaction may start a new epoch of its producer. An epoch that is not newer changes nothing.
		var r txn.End
		if err := r.Decode(f.Body()); err != nil || r.NextEpoch <= max(r.Epoch, t.Epoch(r.ID)) {
			return false, err
		}
		p := t.obtain(r.ID, r.NextEpoch)
		t.use(p, f.Header().Timestamp())
		p.begin(r.NextEpoch)
		return true, nil
	}
	return false, nil
}

// replayed records a batch from the log under its producer, which it creates if necessary, so that a repeat of the
// batch is recognized. at is the batch's timestamp, and s has its sequence numbers and position.
func (t *Table) replayed(id uint64, epoch uint16, at uint64, s seqRange) {
	if id == 0 { // the batch was relayed by a transaction and has no producer
		return
	}
	p := t.obtain(id, epoch)
	t.use(p, at)
	p.note(epoch, s)
}
