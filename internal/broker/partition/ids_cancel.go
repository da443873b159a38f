package partition

import (
	"bytes"
	"context"

	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// The repeat of a job that was cancelled in a queue is told so, like that of a delayed one. A CANCEL record for ticket 0
// has the job's idtable.Mark in its key, after markKey. Release 0.5.0 ignores such a record.
const markKey = "mark"

// originals maps the offset of a redriven copy to the position that its ID has in the table.
type originals map[uint64]idtable.Position

// findOriginals returns the redriven copies among some jobs to which their IDs lead. The ID alone does not show that,
// because a later job may have reused it. The search ends after redriveTimeout, so that it cannot prevent the
// cancellation. It leaves out the copies whose dead letters it has not read by then.
func (p *Partition) findOriginals(ctx context.Context, log *storage.Log, m *jobwire.Selection) originals {
	ctx, cancel := context.WithTimeout(ctx, redriveTimeout)
	defer cancel()
	frames := log.FrameReader()
	defer frames.Close()
	found := originals{}
	cursor := logread.Cursor{Reader: frames}
	redrives := follower{moves: jobwire.Redrives}
	for _, offset := range m.Offsets {
		if ctx.Err() != nil {
			break
		}
		headers := cursor.At(offset).Headers
		id, hasID := headers.Get(protocol.IDHeader)
		if _, count := deadheader.CutRedriven(headers); count == 0 || !hasID {
			continue
		}
		j := jobSearch{part: p, log: log, queue: m.Name, id: string(id)}
		j.Offset = protocol.NoStop
		at, known := j.positionOfID()
		if known && j.run(ctx) == nil && redrives.follow(ctx, &j) == nil && j.Offset == offset {
			found[offset] = at
		}
	}
	return found
}

// positionOfID returns what the table has for the job's ID.
func (j *jobSearch) positionOfID() (at idtable.Position, known bool) {
	if _, _, err := j.lockQueue(); err != nil { // the action that follows reports it
		return 0, false
	}
	defer j.part.unlockState()
	return j.part.ids.table.Lookup([]byte(j.id))
}

// logCancelledIDs encodes the marks of cancelled jobs into state.out, and returns them. A job gets none if it has no ID
// that the table still remembers, or cannot be read. state.mu is held.
func (p *Partition) logCancelledIDs(log *storage.Log, offsets []uint64, redriven originals) (marks []idtable.Mark) {
	st := &p.state
	if p.ids.table.Len() == 0 {
		return nil
	}
	c := logread.Cursor{Reader: st.reader(log)}
	defer st.closeReader()
	for _, offset := range offsets {
		id, _ := c.At(offset).Headers.Get(protocol.IDHeader)
		at, found := p.ids.table.Lookup(id)
		isThisJob := at == idtable.Position(offset) || at == idtable.Ticket|idtable.Position(c.Published)
		if original, isCopy := redriven[offset]; isCopy {
			isThisJob = at == original
		}
		if len(id) == 0 || !found || !isThisJob {
			continue
		}
		mark := idtable.MarkOf(id, at)
		marks = append(marks, mark)
		st.out = protocol.AppendControl(st.out, protocol.ControlCancel, append([]byte(markKey), mark[:]...), new(protocol.CancelRecord).AppendTo(nil))
	}
	return marks
}

// addMarks enters marks whose records were appended.
func (m *messageIDs) addMarks(marks []idtable.Mark) {
	for _, mark := range marks {
		m.table.Put(mark.Fingerprint(), 0, m.Node.Clock.Steady())
	}
	m.publish()
}

// markOf returns the mark in a CANCEL record, if it has one.
func markOf(f protocol.Frame) (mark idtable.Mark, found bool) {
	b, found := bytes.CutPrefix(f.Key(), []byte(markKey))
	if !found || len(b) != len(mark) {
		return mark, false
	}
	return idtable.Mark(b), true
}
