package delays

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// CancelJob cancels a delayed message in the queue of that generation, and waits for the commit. It reports false if the
// message is no longer waiting, or was cancelled before.
//
// No queue has state for a delayed message, so the message itself gets jobwire.HeaderCancelledIn, and the queue skips it
// when it is due. A step of the queue's flow has no other reader, and is removed.
//
// Errors: protocol.UnknownJob; protocol.BadRequest for a shared ticket without an ID; those of the log.
func (s *Service) CancelJob(ctx context.Context, m *jobwire.DelayedJob, generation uint32) (done bool, err error) {
	st, err := s.host.OpenAvailableForChange()
	if err != nil {
		return false, err
	}
	t, state, found := st.Delays().Get(m.Index)
	if !found || state != delaystate.Pending {
		st.Unlock()
		return false, nil
	}
	frames := s.log.Storage.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t)
	if err != nil {
		st.Unlock()
		return false, s.log.At(err)
	}
	if prelude := f.Prelude(); flow.IsChainStep(&prelude) {
		st.Unlock()
		if addressee, _ := flow.Addressee(&prelude); addressee != generation {
			return false, s.unknownJob(m)
		}
		return s.Cancel(ctx, m.Index)
	}
	record, id, err := s.recordCancelledIn(t, f, m)
	if err != nil || record == nil {
		st.Unlock()
		return false, err
	}
	return s.replaceAndUnlock(ctx, st, t, record, id)
}

// recordCancelledIn returns a SCHEDULE record for the ticket t of the messages f, in which the job has
// jobwire.HeaderCancelledIn, or nil if it has that already. It also returns the job's ID, if there is one.
func (s *Service) recordCancelledIn(t delaystate.Ticket, f protocol.Frame, m *jobwire.DelayedJob) (record, jobID []byte, err error) {
	if n := f.Header().RecordCount(); n > 1 && m.IDHash == 0 {
		return nil, nil, jobwire.SharedTicketError(s.ticketOf(m), n)
	}
	marked := protocol.Batch{Prelude: f.Prelude()}
	marked.Prelude.Layout, marked.Prelude.Codec = protocol.LayoutPlain, 0
	found := false
	records := protocol.Records(f)
	for records.Next() {
		r := &records.Record
		headers := r.Headers
		id, hasID := headers.Get(protocol.IDHeader)
		if isJob := m.IDHash == 0 || hasID && jobwire.HashID(id) == m.IDHash; isJob {
			if jobwire.IsCancelledIn(&marked.Prelude, headers, m.Queue) {
				return nil, nil, nil
			}
			found, jobID = true, bytes.Clone(id)
			headers, err = slices.Clone(headers).Append(jobwire.HeaderCancelledIn, jobwire.CancelledInValue(&marked.Prelude, m.Queue))
			if err != nil {
				return nil, nil, err
			}
		}
		if err := marked.Add(r.Key, r.Value, headers); err != nil {
			return nil, nil, err
		}
	}
	switch {
	case records.Err() != nil:
		return nil, nil, records.Err()
	case !found:
		return nil, nil, s.unknownJob(m)
	}
	record, err = replacement(t, marked.Seal())
	return record, jobID, err
}

func (s *Service) ticketOf(m *jobwire.DelayedJob) protocol.Ticket {
	return protocol.Ticket{Topic: s.log.Topic.Name(), Partition: s.log.Number, Index: m.Index}
}

func (s *Service) unknownJob(m *jobwire.DelayedJob) error {
	return &protocol.Error{Code: protocol.UnknownJob, Detail: fmt.Sprintf("%s has no such job for queue %q", s.ticketOf(m), m.Queue)}
}
