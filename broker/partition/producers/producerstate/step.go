package producerstate

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// step is a change to one producer that the current append will make: consecutive batches of that producer. Commit
// applies it, and rollBack undoes it.
type step struct {
	of      *producer
	before  progress // the producer's ahead before this step, for rollBack
	pending bool     // the producer's pending before this step, for rollBack
	epoch   uint16
	first   uint32
	count   uint32
	spot
}

// spot is the position of a batch within the current append.
type spot struct {
	run    int    // index in Table.taken
	delta  uint64 // how many records of that run precede it; if the run is scheduled, how many frames
	ticket bool   // it is scheduled
}

// ErrRepeats means that a batch duplicates one in the current append, whose offset is not known yet.
var ErrRepeats = errors.New("dedupe: batch duplicates one that is being appended")

// checkFrame checks the sequence number of one frame. For a duplicate it returns the range that has the original. For a
// new batch it adds a step and returns nil. A frame without a producer is always accepted. With resumes, a producer may
// skip sequence numbers.
//
// Errors: protocol.BadRequest, Fenced, OutOfSequence, Quota, Throttled; ErrRepeats.
func (t *Table) checkFrame(f protocol.Frame, at spot, resumes bool) (*seqRange, error) {
	id, epoch, first, ok := f.Producer()
	if !ok {
		return nil, nil
	}
	// The first switch deals with a producer that is not known. A step is a provisional change to a producer, which
	// takes effect if the current append succeeds.
	p, count := t.find(id), f.Header().RecordCount()
	switch {
	case p != nil:
	case id == 0:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "producer id is 0; get one with PRODUCER_INIT"}
	case first != 0 && !resumes:
		return nil, t.unknown(id, epoch, first)
	case t.fresh >= MaxFresh && len(t.taken) > 0:
		return nil, ErrRepeats // the next append has room for it
	case t.fresh >= MaxFresh:
		return nil, &protocol.Error{Code: protocol.Quota, Detail: "new producers in one run", Actual: MaxFresh + 1, Limit: MaxFresh, Setting: "producers of a run"}
	case t.full(t.now):
		return nil, t.fullError()
	default:
		t.step(t.obtain(id, epoch), epoch, first, count, at)
		return nil, nil
	}
	// The second switch deals with a known producer. position includes the batches of the current append.
	position := p.state
	if p.pending {
		position = p.ahead
	}
	switch {
	case epoch < position.epoch:
		return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("producer %016x: epoch %d, the newest is %d", id, epoch, position.epoch), Epoch: uint32(position.epoch),
			Hint: "another producer publishes under this id now"}
	case epoch > position.epoch && first != 0 && !resumes:
		return nil, outOfSequence(id, progress{epoch: epoch}, first, "a new epoch must start with sequence 0")
	// The batch is new: it begins a newer epoch, is the next in sequence, or skips ahead where that is allowed.
	case epoch > position.epoch || first == position.next || resumes && int32(first-position.next) > 0:
		t.step(p, epoch, first, count, at)
		return nil, nil
	}
	// The batch is not the next one. It may repeat a batch in the log, or one in the current append.
	if epoch == p.state.epoch {
		if s := p.findRange(first, count); s != nil {
			return s, nil
		}
	}
	begun := progress{epoch: epoch}
	if epoch == p.state.epoch {
		begun = p.state
	}
	// begun is the position before the current append. A batch between begun and position repeats one that has no offset
	// yet.
	if p.pending && first-begun.next < position.next-begun.next {
		return nil, ErrRepeats
	}
	hint := "earlier batches are missing: send them first"
	if int32(first-position.next) < 0 {
		hint = "the batch was appended, but its offset is no longer known"
	}
	return nil, outOfSequence(id, position, first, hint)
}

// unknown returns the refusal for a producer that the table does not know and that does not start with sequence 0. If
// the table has been full, the producer may simply have been evicted, and the error is marked to say so.
func (t *Table) unknown(id uint64, epoch uint16, first uint32) error {
	e := outOfSequence(id, progress{epoch: epoch}, first, "unknown or expired producer: send PRODUCER_INIT and start with sequence 0")
	nearlyFull := t.known > t.Limit*3/4 // the only sign of an overflow before the last checkpoint
	if t.overflowed || nearlyFull {
		e.Setting = txn.MaybeEvicted
	}
	return e
}

func outOfSequence(id uint64, want progress, got uint32, hint string) *protocol.Error {
	return &protocol.Error{Code: protocol.OutOfSequence, Detail: fmt.Sprintf("producer %016x, epoch %d: sequence %d, expected %d", id, want.epoch, got, want.next),
		Actual: uint64(got), From: uint64(want.next), Epoch: uint32(want.epoch), Hint: hint}
}

// step records that a batch of p, with count messages from sequence first, is part of the current append. The
// producer's expected sequence advances only provisionally (ahead), so that the next batch can be checked. Commit makes
// that final, and rollBack undoes it.
func (t *Table) step(p *producer, epoch uint16, first, count uint32, at spot) {
	t.steps = append(t.steps, step{of: p, before: p.ahead, pending: p.pending, epoch: epoch, spot: at, first: first, count: count})
	p.ahead, p.pending = progress{epoch, first + count}, true
}

// extendLastStep adds a batch to the last step if it continues that step in both sequence and position, as most batches
// do, and reports whether it did. from is the index of the run's first step.
func (t *Table) extendLastStep(f protocol.Frame, from int, at spot) bool {
	// A step of an earlier run must not grow, because this run may be rolled back alone. Scheduled batches keep a step
	// each.
	if len(t.steps) <= from || at.ticket {
		return false
	}
	l := &t.steps[len(t.steps)-1]
	id, epoch, first, ok := f.Producer()
	if !ok || id != l.of.id || first != l.first+l.count || epoch != l.epoch || at.run != l.run || at.delta != l.delta+uint64(l.count) || l.count >= maxRange/2 {
		return false
	}
	count := f.Header().RecordCount()
	l.count += count
	l.of.ahead.next = first + count
	return true
}

// rollBack undoes the provisional changes of the current append except its first n steps, because their batches will
// not be stored. It goes backward, so that each producer gets its earlier sequence back. A producer that only those
// steps had introduced is removed.
func (t *Table) rollBack(n int) {
	for i := len(t.steps) - 1; i >= n; i-- {
		s := &t.steps[i]
		s.of.ahead, s.of.pending = s.before, s.pending
		if !s.pending && s.of.next == nil {
			t.drop(s.of)
		}
	}
	t.steps = t.steps[:n]
}
