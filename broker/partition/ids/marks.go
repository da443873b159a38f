package ids

import (
	"bytes"

	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/protocol"
)

// A producer that repeats the ID of a job which was cancelled in a queue is told of the cancellation, as it is for a
// cancelled delayed message. The cancellation is logged as a CANCEL record for ticket 0, whose key is markKey followed
// by the job's idstate.Mark.
const markKey = "mark"

// AddMarks remembers that the jobs with some message IDs were cancelled, so that a producer who repeats such an ID is
// told so. The caller has already appended the records of the marks.
func (m *Window) AddMarks(marks []idstate.Mark) {
	for _, mark := range marks {
		m.Table.Put(mark.Fingerprint(), 0, m.Node.Clock.Steady())
	}
	m.publish()
}

// markOf returns the mark in a CANCEL record, if it has one.
func markOf(f protocol.Frame) (mark idstate.Mark, found bool) {
	b, found := bytes.CutPrefix(f.Key(), []byte(markKey))
	if !found || len(b) != len(mark) {
		return mark, false
	}
	return idstate.Mark(b), true
}

// AppendMark encodes the record which says that the job with a message ID was cancelled. It is a CANCEL record for no
// ticket, with the mark in its key.
func AppendMark(dst []byte, mark idstate.Mark) []byte {
	return protocol.AppendControl(dst, protocol.ControlCancel, append([]byte(markKey), mark[:]...), new(protocol.CancelRecord).AppendTo(nil))
}
