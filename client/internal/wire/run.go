package wire

import (
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
)

// Source supplies runs in order: the messages of one producer for one partition. The Link tells each source when
// connections change. Its methods are called with no lock of the connection held.
type Source interface {
	// Rerouted signals that Link.Route may return another connection for the source.
	Rerouted()
	// Lost signals that c ended with err and was joined. The source owns its unanswered runs again.
	Lost(c *Conn, err error)
}

// Sender builds one producer's requests on one connection. A request is runs of different sources that are
// written together. Its methods are called with no lock of the connection held.
type Sender interface {
	// Take appends the runs of the next request, and stops once they have limit bytes. The connection's writer calls
	// it once for each Conn.Enqueue, one call at a time. If draining is true, the broker accepts no more runs.
	Take(request []*Run, limit int, draining bool) []*Run

	// Answered returns runs with their results, those of each source in order. A run of level none gets no ACK, and is
	// returned without Parts when it is written.
	Answered(runs []*Run)
}

// complete passes answered runs back to their senders, with one call for each sender's consecutive runs. It returns the
// emptied list for reuse.
func complete(runs []*Run) []*Run {
	for rest := runs; len(rest) > 0; {
		s, n := rest[0].sender, 1
		for n < len(rest) && rest[n].sender == s {
			n++
		}
		s.Answered(rest[:n])
		rest = rest[n:]
	}
	clear(runs)
	return runs[:0]
}

// Part is the result of one ACK: the position of consecutive frames of a run.
type Part struct {
	Base      uint64 // offset of the first record; with Ticket, the first frame's ticket, and later frames count up
	Frames    int
	Level     protocol.Level
	Ticket    bool // the frames are or were scheduled
	Duplicate bool // the frames were already stored

	// For a run with IDs, whose parts need not be whole frames:
	Records   int
	Conflict  bool   // their IDs belong to other messages, which are at Base
	Cancelled bool   // with Conflict: the messages at Base were cancelled
	Elsewhere bool   // Base is in another partition than the run was sent to
	Partition uint32 // with Elsewhere: that partition
}

// Run is the frames under one PRODUCE header. It is appended whole or not at all. It gets one ACK, or several if a
// part of it was already stored.
//
// Ownership: the source. The frames must stay unchanged until the run is answered or the connection ends.
type Run struct {
	Source    Source
	Handle    uint32
	Level     protocol.Level
	Frames    []protocol.Frame
	Flags     uint32 // for the PRODUCE header
	Records   int
	Size      int  // bytes of frames
	Scheduled bool // its messages are delayed
	IDs       bool // its messages have IDs

	// the result
	Parts   []Part
	Refused error // the first refusal of a part, or nil

	sender   Sender
	next     *Run // see inFlightRuns
	answered int  // frames that Parts covers; records in a run with IDs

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

// answer applies one ACK to the run. A run gets several ACKs if some of its frames were already stored, and each
// becomes a Part. A refusal does not identify the part that it refers to.
//
// Errors: BadFrame if the ACK does not cover whole frames of the run.
func (r *Run) answer(h *protocol.Header, payload []byte) error {
	if refused := refusal(h.AckStatus(), payload); refused != nil {
		if r.Refused == nil {
			r.Refused = refused
		}
		return nil
	}
	if r.IDs {
		return r.answerIDs(h, protocol.AckPositionOf(h, payload))
	}
	flags, from, records := h.AckFlags(), r.answered, uint32(0)
	// Count the frames that the ACK covers. If it covers the whole run, skip reading the frames, which have left the
	// CPU cache.
	if from == 0 && int(h.RecordCount()) == r.Records {
		r.answered, records = len(r.Frames), h.RecordCount()
	}
	for r.answered < len(r.Frames) && records < h.RecordCount() {
		records += r.Frames[r.answered].Header().RecordCount()
		r.answered++
	}
	p := Part{Base: h.Offset(), Frames: r.answered - from, Level: h.Level(), Ticket: flags&protocol.AckTicket != 0, Duplicate: flags&protocol.AckDuplicate != 0}
	// The last ACK of a run without a refusal must cover all remaining frames.
	mustComplete := flags&protocol.AckMore == 0 && r.Refused == nil
	if p.Frames == 0 || records != h.RecordCount() || mustComplete && r.answered < len(r.Frames) {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK of %d records for a run of %d", h.RecordCount(), r.Records)}
	}
	if p.Ticket && (!r.Scheduled || p.Base == 0 || p.Base+uint64(p.Frames) < p.Base) {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK with ticket %d for a run of %d frames", p.Base, len(r.Frames))}
	}
	r.Parts = r.part.Append(r.Parts, p)
	return nil
}

// answerIDs is answer for a run with IDs. A duplicate has a ticket if the original message was delayed, even if this
// run is not scheduled.
func (r *Run) answerIDs(h *protocol.Header, at protocol.AckPosition) error {
	flags := at.Flags
	p := Part{Base: at.Base, Records: int(h.RecordCount()), Level: h.Level(), Ticket: flags&protocol.AckTicket != 0,
		Duplicate: flags&protocol.AckDuplicate != 0, Conflict: flags&(protocol.AckConflict|protocol.AckCancelled) != 0, Cancelled: flags&protocol.AckCancelled != 0,
		Elsewhere: flags&protocol.AckElsewhere != 0, Partition: at.Partition}
	// The last ACK of a run without a refusal must cover all remaining records.
	left, mustComplete := r.Records-r.answered, flags&protocol.AckMore == 0 && r.Refused == nil
	if p.Records <= 0 || p.Records > left || mustComplete && p.Records < left || p.Ticket && p.Base == 0 {
		return &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ACK of %d records at %d for a run of %d", h.RecordCount(), p.Base, r.Records)}
	}
	r.answered += p.Records
	r.Parts = r.part.Append(r.Parts, p)
	return nil
}

// In returns the partition of Base, for a run that was sent to the partition sentTo.
func (p *Part) In(sentTo uint32) uint32 {
	if p.Elsewhere {
		return p.Partition
	}
	return sentTo
}
