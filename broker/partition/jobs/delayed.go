package jobs

import (
	"github.com/millrace-mq/millrace/broker/partition/delays/schedule"
	"github.com/millrace-mq/millrace/broker/partition/ids/idtable"
	"github.com/millrace-mq/millrace/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// checkStillDelayed checks that the job, which was named by its ID, is still in the waiting batch t. A single message
// can be cancelled out of a delayed batch, and the status then becomes cancelled. An ID that the batch never had is an
// error. No read is needed if the batch was never rewritten and the table of IDs confirms the ticket.
func (j *jobSearch) checkStillDelayed(t schedule.Ticket) error {
	if j.id == "" || t.Carried == 0 && j.remembersTicket() {
		return nil
	}
	frames := j.log.Storage.FrameReader()
	defer frames.Close()
	// A read error is ignored here. Damage is reported when the batch is due.
	f, err := logread.Scheduled(frames, t)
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

// wasInBatch reports whether the delayed batch with the job's ticket had the job's ID when it was published. For an ID
// that the batch lacks now, that tells a cancelled message from a wrong ID. It reads the batch's first record, or else
// asks the table of IDs.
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
