package jobs

import (
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage"
)

// checkStillDelayed corrects the status of a job whose ticket is waiting. The ticket may hold a step of another queue.
// The job may also have been cancelled in this queue only, or removed from its batch while the batch's other messages
// still wait.
func (j *jobSearch) checkStillDelayed(t delaystate.Ticket) error {
	if isUnchanged := j.id != "" && t.Carried == 0 && j.remembersTicket(); isUnchanged {
		return nil
	}
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t)
	if err != nil { // damage is reported when the batch is due
		return nil
	}
	prelude := f.Prelude()
	if to, addressed := flow.Addressee(&prelude); addressed && to != j.generation {
		return j.finder.unknown("has ticket %d only for another queue, whose flow it belongs to", j.Ticket)
	}
	id := j.id
	if txn.Unnumbered(f) { // a step has no ID, but a client may still send that of the first job of its flow
		id = ""
	}
	absent := id != "" && !holdsID(f, id)
	if absent && !j.wasInBatch() {
		return j.finder.unknown("has no message with the ID %q under ticket %d", j.id, j.Ticket)
	}
	if absent || t.Carried != 0 && j.isCancelledHere(f, id) {
		j.State, j.At, j.decided = protocol.StateCancelled, 0, t.Carried
	}
	return nil
}

// isCancelledHere reports whether the message with an ID in the delayed batch f, or its only message if the ID is empty,
// was cancelled in the job's queue.
func (j *jobSearch) isCancelledHere(f protocol.Frame, id string) bool {
	if id == "" && f.Header().RecordCount() > 1 {
		return false
	}
	for records := protocol.Records(f); records.Next(); {
		headers := records.Record.Headers
		if own, _ := headers.Get(protocol.IDHeader); id == "" || string(own) == id {
			return jobwire.IsCancelledIn(new(f.Prelude()), headers, j.queue.Name())
		}
	}
	return false
}

// wasCancelledWhileDelayed is isCancelledHere for the job at j.Offset, whose frame has that prelude.
func (j *jobSearch) wasCancelledWhileDelayed(frames *storage.FrameReader, prelude *protocol.Prelude) bool {
	if prelude.Flags&protocol.FlagDeliverAt == 0 {
		return false
	}
	r, _, err := logread.Record(frames, j.Offset)
	return err == nil && jobwire.IsCancelledIn(prelude, r.Headers, j.queue.Name())
}

// wasInBatch reports whether the delayed batch with the job's ticket had the job's ID when it was published. For an ID
// that the batch lacks now, that tells a cancelled message from a wrong ID. It reads the batch's first record, or else
// asks the table of IDs.
func (j *jobSearch) wasInBatch() bool {
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	if f, err := logread.Scheduled(frames, delaystate.Ticket{Index: j.Ticket}); err == nil {
		return holdsID(f, j.id)
	}
	return j.remembersTicket() // retention has removed the first record
}

// remembersTicket reports whether the table of IDs has the job's ID with its ticket.
func (j *jobSearch) remembersTicket() bool {
	at, found := j.finder.host.PositionOf(j.id)
	return found && at&idstate.Ticket != 0 && at.Number() == j.Ticket
}

func holdsID(f protocol.Frame, id string) bool {
	for it := protocol.Records(f); it.Next(); {
		if own, _ := it.Record.Headers.Get(protocol.IDHeader); string(own) == id {
			return true
		}
	}
	return false
}
