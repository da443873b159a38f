package txncommit

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// keptMarks is how many marks a target has before it looks for those of deleted topics. A mark is what a target
// remembers of one source, so that it recognizes the outputs that it has already stored.
const keptMarks = 1024

// Receive stores the messages and markers that decided transactions send to this partition, and returns when they are
// committed. The source repeats a delivery after a failure, so frames that are already here are skipped. It applies no
// limit of the topic, because a decided transaction cannot be refused. A delivery of only TXN_BEGIN records needs no
// wait.
func (s *Service) Receive(ctx context.Context, d *txn.Delivery) error {
	if err := s.log.Unavailable(); err != nil {
		return err
	}
	st, err := s.host.OpenAvailable()
	if err != nil {
		return err
	}
	if onlyBegins(d) {
		return s.receiveBegins(st, d)
	}
	return s.finishReceive(ctx, st, s.appendParcels(st, d))
}

// onlyBegins reports whether d has nothing but TXN_BEGIN records, for whose commit nobody needs to wait.
func onlyBegins(d *txn.Delivery) bool {
	other := func(parcel txn.Parcel) bool {
		return protocol.Frame(parcel.Frames).Opcode() != protocol.ControlTxnBegin
	}
	return !slices.ContainsFunc(d.Parcels, other)
}

// receiveBegins appends TXN_BEGIN records without a flush, and unlocks st. The commit of the transaction's first
// run or offset covers its record. If that is lost before then, the producer is refused and has it sent again.
func (s *Service) receiveBegins(st Locked, d *txn.Delivery) error {
	defer st.Unlock()
	for _, parcel := range d.Parcels {
		if err := s.appendMarker(st, d.Source, parcel, false); err != nil { // false = no flush is requested
			return s.log.At(err)
		}
	}
	return nil
}

// finishReceive ends a delivery: it unlocks st, wakes the readers, and waits for the commit of what was appended.
// failed is the error of the appends. Readers are woken even then, because some of the appends may have succeeded.
func (s *Service) finishReceive(ctx context.Context, st Locked, failed error) error {
	index := s.log.Written().Index
	st.Unlock()
	if s.tracker.InUse() { // a TXN_END record may have become visible before the tracker had it
		s.log.WakeReaders()
	} else {
		s.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
	}
	if failed != nil {
		return s.log.At(failed)
	}
	return s.log.AwaitCommit(ctx, index)
}

// appendParcels appends the parcels of a delivery in order; a parcel is what one transaction sends to this partition.
// Consecutive parcels of messages share an append. A BEGIN or END marker depends on what precedes it, so each is
// appended alone, and starts the flush only if it is the last parcel.
func (s *Service) appendParcels(st Locked, d *txn.Delivery) (err error) {
	for rest := d.Parcels; len(rest) > 0 && err == nil; {
		n := slices.IndexFunc(rest, func(parcel txn.Parcel) bool { return txn.IsMarker(parcel.Frames) })
		switch n {
		case -1:
			return s.appendMissing(st, &txn.Delivery{Source: d.Source, Parcels: rest})
		case 0:
			err, rest = s.appendMarker(st, d.Source, rest[0], len(rest) == 1), rest[1:]
		default:
			err, rest = s.appendMissing(st, &txn.Delivery{Source: d.Source, Parcels: rest[:n]}), rest[n:]
		}
	}
	return err
}

// appendMissing appends the messages of a delivery that the partition does not have yet. Its marks say how far it has
// stored each source's transactions, so a repeated delivery appends nothing. The new frames are then applied as in a
// replay: to the marks, and to the queues and delayed messages.
func (s *Service) appendMissing(st Locked, d *txn.Delivery) error {
	marks := &st.Transactions().marks
	run, err := marks.Missing(d)
	if err != nil || run.Frames == 0 {
		return err
	}
	if _, err := s.appender.Append(appender.Outputs, true, storage.Entry{Run: run}); err != nil {
		return err
	}
	boundary.Reached("txn-received")
	st.MarkDirty()
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		if f.Opcode() == protocol.ControlSchedule {
			s.log.Node.Counts.Scheduled.Add(1)
		}
		return errors.Join(marks.Replay(f), st.ApplyReceived(f))
	})
}

// appendMarker appends the BEGIN or END marker of a producer's transaction, unless the partition already has it, and
// applies it. An abort first gets the offsets of the transaction's messages, so that the record alone says what to
// hide. An END marker also applies or drops the group offsets that the transaction holds. With sync the flush starts at
// once.
func (s *Service) appendMarker(st Locked, from txn.Source, parcel txn.Parcel, sync bool) error {
	d := s.producers.Lock()
	defer d.Unlock()
	var end txn.End
	ends := protocol.Frame(parcel.Frames).Opcode() == protocol.ControlTxnEnd
	if ends {
		if err := end.Decode(protocol.Frame(parcel.Frames).Body()); err != nil {
			return err
		}
		if !end.Commit {
			end.Aborted = d.Tracker.Ranges(end.Producer)
			parcel.Frames = end.Frame()
		}
	}
	marks := &st.Transactions().marks
	run, err := marks.Missing(&txn.Delivery{Source: from, Parcels: []txn.Parcel{parcel}})
	if err != nil || run.Frames == 0 {
		return err
	}
	// Markers may use the reserve, so that a full disk does not hold the readers and retention. A refused TXN_BEGIN record
	// would keep back all TXN_END records that its coordinator sends after it.
	if ends {
		err = s.groups.EndTransaction(&end, func(offsets []byte) (uint64, error) {
			entries := []storage.Entry{{Run: protocol.Run{Bytes: offsets}}, {Run: run}}
			if len(offsets) == 0 {
				entries = entries[1:]
			}
			written, err := s.appender.Append(appender.State, sync, entries...)
			return written.Index, err
		})
	} else {
		_, err = s.appender.Append(appender.State, sync, storage.Entry{Run: run})
	}
	if err != nil {
		return err
	}
	st.MarkDirty()
	d.Tracker.NoteMarker()
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		return errors.Join(marks.Replay(f), d.Replay(f))
	})
}

// EndTransaction ends a transaction without its coordinator, and returns when that is committed. It is for one whose
// TXN_END record a repair has lost.
//
// Errors: protocol.NoTransaction or Fenced unless it is open; those of Receive.
func (s *Service) EndTransaction(ctx context.Context, end txn.End) error {
	st, err := s.host.OpenAvailable()
	if err != nil {
		return err
	}
	d := s.producers.Lock()
	err = d.CheckOpen(end.Producer)
	d.Unlock()
	if err == nil {
		var operator txn.Source // no topic has the id 0
		err = s.appendMarker(st, operator, txn.Parcel{Serial: st.Transactions().marks.Serial(operator) + 1, Frames: end.Frame()}, true)
	}
	return s.finishReceive(ctx, st, err)
}

// PruneMarks frees the marks of source topics that were deleted; a mark records how far a source's transactions are
// stored here. It acts only when there are many marks, and twice as many as after the last time. deleted is given the
// IDs of the source topics, without a lock, and returns those that no longer exist.
func (s *Service) PruneMarks(deleted func(ids map[uint64]bool) map[uint64]bool) {
	var ids map[uint64]bool
	st := s.host.Lock()
	if x := st.Transactions(); x.marks.Len() >= max(keptMarks, x.nextPrune) {
		ids, x.nextPrune = x.marks.Topics(), 2*x.marks.Len()
	}
	st.Unlock()
	if ids == nil {
		return
	}
	ids = deleted(ids)
	st = s.host.Lock()
	defer st.Unlock()
	x := st.Transactions()
	x.marks.Forget(ids)
	x.nextPrune = 2 * x.marks.Len()
}
