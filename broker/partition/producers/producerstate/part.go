package producerstate

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// Part is a range of a run's batches that were appended together.
type Part struct {
	Base      uint64 // offset of the first record; of a ticket, the index of its first SCHEDULE record
	Records   uint32
	Duplicate bool // they were already stored
	Ticket    bool // they are, or were, scheduled
	Conflict  bool // their IDs belong to other messages, which are at Base
	Cancelled bool // the messages at Base were cancelled

	Elsewhere bool   // Base is in another partition of the topic
	Partition uint32 // with Elsewhere: that partition

	frames uint32
	run    int // if Base is not known yet, the index in Table.taken plus 1; otherwise 0
}

// Take checks the frames of a run and selects those to append. parts is nil if that is all of them. ticket means
// that they will be appended as SCHEDULE records. now is the time in ns since 1970.
//
// Ownership: the run's bytes are kept until Done. Bounds: MaxFresh new producers over all runs; no allocation if the
// whole run is taken and its producers are known. Errors: protocol.BadRequest, Fenced, OutOfSequence, Quota,
// Throttled; ErrRepeats, which does not recur in the next append unless the run duplicates itself. Nothing of the
// run is taken then.
func (t *Table) Take(run *protocol.Run, ticket bool, now uint64) (parts []Part, err error) {
	t.now = now
	// steps and runs are where to roll back to if this run is refused. rest collects the frames since the last
	// duplicate.
	steps, runs := len(t.steps), len(t.taken)
	rest := protocol.Run{Flags: run.Flags}
	from, ordinal := 0, 0
	cut := func(to int) { // takes the frames in run.Bytes[from:to], none of which is a duplicate
		if to > from {
			rest.Bytes = run.Bytes[from:to:to]
			t.taken = append(t.taken, Taken{Run: rest})
			parts = append(parts, Part{Records: uint32(rest.Records), Ticket: ticket, frames: rest.Frames, run: len(t.taken)})
			rest = protocol.Run{Flags: run.Flags}
		}
	}
	for pos := 0; pos < len(run.Bytes); ordinal++ {
		h := protocol.HeaderOf(run.Bytes[pos:])
		f := protocol.Frame(run.Bytes[pos:][:h.FrameSize()])
		// at is where the frame will lie in the append: its run, and its distance in records, or in frames if they get
		// tickets.
		at := spot{len(t.taken), rest.Records, ticket}
		if ticket {
			at.delta = uint64(rest.Frames)
		}
		var original *seqRange
		// Most batches simply continue the previous one. Any other is checked in full, and original is set if it is a
		// duplicate.
		if !t.extendLastStep(f, steps, at) {
			var why error
			if original, why = t.checkFrame(f, at, run.Resumes); why != nil {
				t.rollBack(steps)
				t.taken = t.taken[:runs]
				return nil, atFrame(ordinal, why)
			}
		}
		// A duplicate is left out. The frames before it become one part, and the duplicate gets the position of its
		// original.
		if original != nil {
			cut(pos)
			_, _, first, _ := f.Producer()
			parts = addDuplicate(parts, original, first, h.RecordCount())
			from = pos + len(f)
		} else {
			rest.Frames++
			rest.Records += uint64(h.RecordCount())
		}
		pos += len(f)
	}
	// from has moved only if there was a duplicate. Otherwise the whole run is taken.
	if from > 0 {
		cut(len(run.Bytes))
	} else {
		t.taken = append(t.taken, Taken{Run: *run})
	}
	return parts, nil
}

// addDuplicate adds to parts, which describe a publish for its acknowledgement, a batch that was already stored. s is
// the remembered range that contains the batch, from which its original position follows. If it was stored directly
// after the previous duplicate, that part grows instead, so that one ack covers both.
func addDuplicate(parts []Part, s *seqRange, first, count uint32) []Part {
	base := s.base
	// Each record of such a range has its own offset or ticket. Any other range is one batch under one ticket.
	if s.singles() {
		base += uint64(first - s.first)
	}
	if n := len(parts); n > 0 {
		l := &parts[n-1]
		next := l.Base + uint64(l.Records)
		// Tickets count frames, whereas offsets count records.
		if l.Ticket {
			next = l.Base + uint64(l.frames)
		}
		if l.Duplicate && l.Ticket == s.ticket && next == base {
			l.Records += count
			l.frames++
			return parts
		}
	}
	return append(parts, Part{Base: base, Records: count, Duplicate: true, Ticket: s.ticket, frames: 1})
}

// atFrame adds to a refusal which frame of the run caused it, unless that is the first.
func atFrame(ordinal int, why error) error {
	var e *protocol.Error
	if ordinal == 0 || !errors.As(why, &e) {
		return why
	}
	at := *e
	at.Detail = fmt.Sprintf("frame %d of the run: %s", ordinal, e.Detail)
	return &at
}

// Place fills in the positions of the parts of a run that were taken, and returns their number.
func (t *Table) Place(parts []Part) (taken int) {
	for i := range parts {
		if p := &parts[i]; p.run > 0 {
			taken++
			p.Base, p.run = t.taken[p.run-1].Base, 0
		}
	}
	return taken
}
