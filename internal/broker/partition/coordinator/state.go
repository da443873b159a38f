package coordinator

import (
	"math"

	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/txncoord"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// State is the part of a Coordinator that the partition's lock guards. It changes only after its record was appended, so
// it needs no rebuild after a failed append.
type State struct {
	ids      *txncoord.Table // nil in the partitions of other topics
	restored bool            // Resume was called
}

// table returns the table of IDs, and creates it on first use.
func (s *State) table() *txncoord.Table {
	if s.ids == nil {
		s.ids = new(txncoord.Table)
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

// Shift follows a step of the clock.
func (s *State) Shift(by int64) {
	if s.ids != nil {
		s.ids.Shift(by)
	}
}

// Replay enters a frame while the partition opens.
func (s *State) Replay(f protocol.Frame) error {
	if f.Opcode() != protocol.ControlTxn {
		return nil
	}
	var r txn.Record
	if err := r.Decode(f.Body()); err != nil || r.Opcode != protocol.ControlTxnID {
		return err
	}
	var e txncoord.Entry
	if err := e.Decode(r.Input); err != nil {
		return err
	}
	s.table().Apply(&e, &r)
	return nil
}

// CheckContinuity is called ahead of each frame of the replay, with the index of the previous one. A coordinator has only
// control records, so the replay skips none that the log has.
func (s *State) CheckContinuity(log *storage.Log, previous uint64, f protocol.Frame) {
	if s.ids == nil {
		return
	}
	replaced := f.Opcode() == protocol.ControlNoop && log.Rewritten(f.Index())
	if f.Index() != previous+1 || replaced {
		s.Interrupt()
	}
}

// Interrupt enters a loss of records, if the partition is a coordinator.
func (s *State) Interrupt() {
	if s.ids != nil {
		s.ids.Interrupt()
	}
}

// Section is the checkpoint section of transactional IDs.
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
