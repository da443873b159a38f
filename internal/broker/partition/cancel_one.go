package partition

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

// CancelOne cancels the message of a delayed batch whose ID has that jobwire.HashID, and waits for the commit. It
// reports false if the batch is not waiting. The others keep their ticket: the batch is relocated without the message.
//
// Errors: protocol.UnknownJob if the batch does not have the message; those of the log.
func CancelOne(ctx context.Context, p *Partition, ticket, idHash uint64) (bool, error) {
	st, err := p.openServedForChange()
	if err != nil {
		return false, err
	}
	t, state, found := st.delays.Get(ticket)
	if !found || state != schedule.Pending {
		p.unlockState()
		return false, nil
	}
	record, err := p.recordWithout(t, idHash)
	if err == nil && record == nil {
		p.unlockState()
		return p.CancelScheduled(ctx, ticket)
	}
	if err == nil {
		t.Size = uint32(len(record))
		t.Carried, err = relocation{p}.Append(record, 1, false)
	}
	if err != nil {
		p.unlockState()
		return false, err
	}
	st.delays.Add(t)
	st.mentionTicket(ticket) // wakes those who wait for the job
	st.indexMentions(t.Carried, t.Carried)
	p.unlockState()
	return true, p.WaitDurable(ctx, t.Carried)
}

// recordWithout returns the SCHEDULE record that replaces that of t, or nil if no message is left.
func (p *Partition) recordWithout(t schedule.Ticket, idHash uint64) ([]byte, error) {
	frames := p.log.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t)
	if err != nil {
		return nil, p.served.At(err)
	}
	rest := protocol.Batch{Prelude: f.Prelude()}
	rest.Prelude.Layout, rest.Prelude.Codec = protocol.LayoutPlain, 0
	records, found := protocol.Records(f), false
	for records.Next() {
		r := &records.Record
		if id, has := r.Headers.Get(protocol.IDHeader); has && jobwire.HashID(id) == idHash {
			found = true
		} else if err := rest.Add(r.Key, r.Value, r.Headers); err != nil {
			return nil, err
		}
	}
	switch {
	case records.Err() != nil:
		return nil, records.Err()
	case !found:
		return nil, &protocol.Error{Code: protocol.UnknownJob, Detail: fmt.Sprintf("%s/%d#%d has no message with that ID", p.topic.Name(), p.number, t.Index)}
	case rest.Len() == 0:
		return nil, nil
	}
	record, err := protocol.AppendSchedule(nil, protocol.AppendLike(nil, rest.Seal(), f))
	if err != nil {
		return nil, err
	}
	return protocol.AppendCarried(nil, record, t.Index, uint64(t.Due))
}

// checkStillDelayed marks the job as cancelled if CancelOne has removed it from its waiting batch, and refuses an ID that
// the batch never had.
func (j *jobSearch) checkStillDelayed(t schedule.Ticket) error {
	if j.id == "" || t.Carried == 0 && j.remembersTicket() {
		return nil
	}
	frames := j.log.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t) // damage is reported when it is due
	// A step has no ID, but a client may still send that of the first job of its flow.
	absent := err == nil && !txn.Unnumbered(f) && !holdsID(f, j.id)
	if !absent {
		return nil
	}
	if !j.wasInBatch() {
		return j.unknown("has no message with the ID %q under ticket %d", j.id, j.Ticket)
	}
	j.State, j.At, j.decided = protocol.StateCancelled, 0, t.Carried
	return nil
}

// wasInBatch reports whether the job's ID was published under its ticket.
func (j *jobSearch) wasInBatch() bool {
	frames := j.log.FrameReader()
	defer frames.Close()
	if f, err := logread.Scheduled(frames, schedule.Ticket{Index: j.Ticket}); err == nil {
		return holdsID(f, j.id)
	}
	return j.remembersTicket() // retention has removed the first record
}

// remembersTicket reports whether the table of IDs has the job's ID with its ticket.
func (j *jobSearch) remembersTicket() bool {
	j.part.lockState()
	defer j.part.unlockState()
	at, found := j.part.ids.table.Lookup([]byte(j.id))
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
