package wire

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// Line is what sends runs over a connection, in order: the messages of one producer for one
// partition. Its methods are called with no lock of the connection held.
type Line interface {
	// Rerouted says that Link.Route may have another connection for the line. Lost takes a connection away: it ended
	// with err and was joined, so that what was not answered is the line's again.
	Rerouted()
	Lost(c *Conn, err error)

	// Take makes the next run; nil when there is none. more tells that there is another one. It is
	// called by whoever writes, one at a time, after Conn.Enqueue; draining says that the broker
	// takes no further runs.
	Take(c *Conn, draining bool) (r *Run, more bool)

	// Acked is the answer to the oldest run: its Parts say where its frames are.
	Acked(r *Run)

	// Refused is the broker's refusal of the oldest run, or of a part of it.
	Refused(r *Run, cause error)

	// Written says that a run of level none, which is not answered, was given to the kernel.
	Written(r *Run)
}

// Part is a stretch of whole frames of a run, and where they are.
type Part struct {
	Base      uint64 // offset of the first record; of a ticket, that of the first frame: each further one has the next
	Frames    int
	Level     protocol.Level
	Ticket    bool // they are scheduled, or were
	Duplicate bool // they were there already

	// Of a run with IDs, whose parts need not be whole frames:
	Records   int
	Conflict  bool // their IDs belong to other messages, which are at Base
	Cancelled bool // the delayed messages at Base were cancelled
}

// Run is a stretch of frames under one PRODUCE header: appended whole or not at all, and answered
// by one ACK; by several where a part of it was there already.
//
// Ownership: the line's; its frames must stay unchanged until the answer, or the connection's end.
type Run struct {
	Line      Line
	Handle    uint32
	Level     protocol.Level
	Frames    []protocol.Frame
	Flags     uint32 // of the PRODUCE header
	Records   int
	Size      int  // bytes of frames
	Scheduled bool // its messages wait until they are due
	IDs       bool // its messages have IDs

	// the answer
	Parts []Part

	header  protocol.Header
	next    *Run  // of the same handle, while both are unanswered
	placed  int   // frames that Parts and refused ones stand for; records in a run with IDs
	refused error // why a part of it was not appended; nil = none so far

	frame Slot[protocol.Frame]
	part  Slot[Part]
}

// Add appends a frame.
func (r *Run) Add(f protocol.Frame) {
	r.Frames = r.frame.Append(r.Frames, f)
	r.Size += len(f)
}

// Reset makes the run ready to be filled again.
func (r *Run) Reset() {
	clear(r.Frames)
	*r = Run{Frames: r.Frames[:0], Parts: r.Parts[:0]}
}

// answer takes one ACK of the run. The refusal of a part does not say of which.
//
// Errors: BadFrame for one that does not stand for whole frames of the run.
func (r *Run) answer(h *protocol.Header, refused error) error {
	if refused != nil {
		if r.refused == nil {
			r.refused = refused
		}
		return nil
	}
	if r.IDs {
		return r.answerIDs(h)
	}
	flags, from, records := h.AckFlags(), r.placed, uint32(0)
	if from == 0 && int(h.RecordCount()) == r.Records { // all of it: the frames, which have left the cache, are not read
		r.placed, records = len(r.Frames), h.RecordCount()
	}
	for r.placed < len(r.Frames) && records < h.RecordCount() {
		records += r.Frames[r.placed].Header().RecordCount()
		r.placed++
	}
	p := Part{Base: h.Offset(), Frames: r.placed - from, Level: h.Level(), Ticket: flags&protocol.AckTicket != 0, Duplicate: flags&protocol.AckDuplicate != 0}
	over := flags&protocol.AckMore == 0 && r.refused == nil
	if p.Frames == 0 || records != h.RecordCount() || over && r.placed < len(r.Frames) {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK of %d records for a run of %d", h.RecordCount(), r.Records)}
	}
	if p.Ticket && (!r.Scheduled || p.Base == 0 || p.Base+uint64(p.Frames) < p.Base) {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK with ticket %d for a run of %d frames", p.Base, len(r.Frames))}
	}
	r.Parts = r.part.Append(r.Parts, p)
	return nil
}

// answerIDs is answer for a run with IDs. A repeat has a ticket if the first message was delayed, whatever the run is.
func (r *Run) answerIDs(h *protocol.Header) error {
	flags := h.AckFlags()
	p := Part{Base: h.Offset(), Records: int(h.RecordCount()), Level: h.Level(), Ticket: flags&protocol.AckTicket != 0,
		Duplicate: flags&protocol.AckDuplicate != 0, Conflict: flags&protocol.AckConflict != 0, Cancelled: flags&protocol.AckCancelled != 0}
	left, over := r.Records-r.placed, flags&protocol.AckMore == 0 && r.refused == nil
	if p.Records <= 0 || p.Records > left || over && p.Records < left || p.Ticket && p.Base == 0 {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK of %d records at %d for a run of %d", h.RecordCount(), p.Base, r.Records)}
	}
	r.placed += p.Records
	r.Parts = r.part.Append(r.Parts, p)
	return nil
}
