package jobs

import (
	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// checkStillDelayed marks the job as cancelled if CancelOne has removed it from its waiting batch, and refuses an ID that
// the batch never had.
func (j *jobSearch) checkStillDelayed(t schedule.Ticket) error {
	if j.id == "" || t.Carried == 0 && j.remembersTicket() {
		return nil
	}
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t) // damage is reported when it is due
	// A step has no ID, but a client may still send that of the first job of its flow.
	absent := err == nil && !txn.Unnumbered(f) && !holdsID(f, j.id)
	if !absent {
		return nil
	}
	if !j.wasInBatch() {
		return j.finder.unknown("has no message with the ID %q under ticket %d", j.id, j.Ticket)
	}
	j.State, j.At, j.decided = protocol.StateCancelled, 0, t.Carried
	return nil
}

// wasInBatch reports whether the job's ID was published under its ticket.
func (j *jobSearch) wasInBatch() bool {
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	if f, err := logread.Scheduled(frames, schedule.Ticket{Index: j.Ticket}); err == nil {
		return holdsID(f, j.id)
	}
	return j.remembersTicket() // retention has removed the first record
}

// remembersTicket reports whether the table of IDs has the job's ID with its ticket.
func (j *jobSearch) remembersTicket() bool {
	at, found := j.finder.host.PositionOf(j.id)
	return found && at&idtable.Ticket != 0 && at.Number() == j.Ticket
}

func holdsID(f protocol.Frame, id string) bool {
	for it := protocol.Records(f); it.Next(); {
		if own, _ := it.Record.Headers.Get(protocol.IDHeader); string(own) == id {
			return true
		}
	}
	return false
}
