package txnid

import (
	"math"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// State is the part of a Coordinator that the partition's lock guards. It changes only after its record was appended, so
// it needs no rebuild after a failed append.
type State struct {
	ids      *txnidstate.Table // nil in the partitions of other topics
	restored bool              // Resume was called
}

// table returns the table of IDs, and creates it on first use.
func (s *State) table() *txnidstate.Table {
	if s.ids == nil {
		s.ids = new(txnidstate.Table)
	}
	return s.ids
}

// Next is the first deadline of an open transaction; math.MaxInt64 if there is none.
func (s *State) Next() int64 {
	if s.ids == nil {
		return math.MaxInt64
	}
	return s.ids.Next()
}

// Shift moves the deadlines of open transactions by that many ns after the system clock was set, so that their
// timeouts keep their lengths.
func (s *State) Shift(by int64) {
	if s.ids != nil {
		s.ids.Shift(by)
	}
}

// Replay rebuilds the table of transactional IDs while the partition opens. It is given every replayed frame, and
// applies those TXN records that hold the new state of an ID.
func (s *State) Replay(f protocol.Frame) error {
	if f.Opcode() != protocol.ControlTxn {
		return nil
	}
	var r txn.Record
	if err := r.Decode(f.Body()); err != nil || r.Opcode != protocol.ControlTxnID {
		return err
	}
	var e txnidstate.Entry
	if err := e.Decode(r.Input); err != nil {
		return err
	}
	s.table().Apply(&e, &r)
	return nil
}

// CheckContinuity detects lost records while the partition opens. It is called ahead of each replayed frame, with the
// index of the previous one. A coordinator's log has only control records, all of which are replayed, so a skipped
// index means a loss. So does a NOOP that a repair has put in the place of a record.
func (s *State) CheckContinuity(log *storage.Log, previous uint64, f protocol.Frame) {
	if s.ids == nil {
		return
	}
	replaced := f.Opcode() == protocol.ControlNoop && log.Rewritten(f.Index())
	if f.Index() != previous+1 || replaced {
		s.Interrupt()
	}
}

// Interrupt tells the table of transactional IDs that records were lost at this point of the log, so that the outcome
// of its open transactions is in doubt. It does nothing in a partition that is no coordinator.
func (s *State) Interrupt() {
	if s.ids != nil {
		s.ids.Interrupt()
	}
}

// Section returns the functions that save and restore the transactional IDs in a checkpoint. Once the partition is
// open, Restore does nothing: the checkpoint is then read only to rebuild the queues after a failed append, and this
// table is still correct.
func (s *State) Section() checkpoint.Section {
	return checkpoint.Section{
		Tag: 20,
		Save: func(dst []byte) []byte {
			if s.ids == nil {
				return dst
			}
			return s.ids.AppendSnapshot(dst)
		},
		Restore: func(b []byte) error {
			if s.restored {
				return nil
			}
			return s.table().Restore(b)
		},
	}
}
