package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/partition/ids"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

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
	return j.part.state.ids.Table.Lookup([]byte(j.id))
}

// logCancelledIDs encodes the marks of cancelled jobs into state.out, and returns them. A job gets none if it has no ID
// that the table still remembers, or cannot be read. state.mu is held.
func (p *Partition) logCancelledIDs(log *storage.Log, offsets []uint64, redriven originals) (marks []idtable.Mark) {
	st := &p.state
	if p.state.ids.Table.Len() == 0 {
		return nil
	}
	c := logread.Cursor{Reader: st.reader(log)}
	defer st.closeReader()
	for _, offset := range offsets {
		id, _ := c.At(offset).Headers.Get(protocol.IDHeader)
		at, found := p.state.ids.Table.Lookup(id)
		isThisJob := at == idtable.Position(offset) || at == idtable.Ticket|idtable.Position(c.Published)
		if original, isCopy := redriven[offset]; isCopy {
			isThisJob = at == original
		}
		if len(id) == 0 || !found || !isThisJob {
			continue
		}
		mark := idtable.MarkOf(id, at)
		marks = append(marks, mark)
		st.out = ids.AppendMark(st.out, mark)
	}
	return marks
}
