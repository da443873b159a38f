package partition

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// The repeat of a job that was cancelled in a queue is told so, like that of a delayed one. A CANCEL record for ticket 0
// has the job's idtable.Mark in its key, after markKey. Release 0.5.0 ignores such a record.
const markKey = "mark"

// logCancelledIDs encodes the marks of cancelled jobs into state.out, and returns them. A job gets none if it has no ID
// that the table still remembers, or cannot be read. state.mu is held.
func (p *Partition) logCancelledIDs(log *storage.Log, offsets []uint64) (marks []idtable.Mark) {
	st := &p.state
	if p.ids.table.Len() == 0 {
		return nil
	}
	c := recordCursor{reader: st.reader(log)}
	defer st.closeReader()
	for _, offset := range offsets {
		id, _ := c.at(offset).Headers.Get(protocol.IDHeader)
		at, found := p.ids.table.Lookup(id)
		isThisJob := at == idtable.Position(offset) || at == idtable.Ticket|idtable.Position(c.published)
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
		m.table.Put(mark.Fingerprint(), 0, m.rt.Clock.Steady())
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
