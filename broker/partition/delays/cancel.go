package delays

import (
	"bytes"
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Cancel cancels a delayed batch and waits for the commit.
func (s *Service) Cancel(ctx context.Context, index uint64) (bool, error) {
	done, err := s.CancelMany(ctx, []uint64{index}, false)
	return len(done) > 0, err
}

// CancelAndFreeIDs is Cancel that also forgets the IDs of the batch, even if it was cancelled before.
func (s *Service) CancelAndFreeIDs(ctx context.Context, index uint64) (bool, error) {
	done, err := s.CancelMany(ctx, []uint64{index}, true)
	return len(done) > 0, err
}

// CancelMany cancels delayed batches with one commit, and returns the tickets for which that took effect.
func (s *Service) CancelMany(ctx context.Context, indexes []uint64, freeIDs bool) ([]uint64, error) {
	records := make([]protocol.CancelRecord, len(indexes))
	for i, index := range indexes {
		records[i].Index = index
	}
	return s.reschedule(ctx, records, freeIDs)
}

// Move changes when a delayed batch is due and waits for the commit.
func (s *Service) Move(ctx context.Context, index uint64, due int64) (bool, error) {
	done, err := s.MoveMany(ctx, []uint64{index}, due)
	return len(done) > 0, err
}

// MoveMany moves delayed batches with one commit, and returns the tickets that were still waiting. A time in the past
// makes them due in the given order.
func (s *Service) MoveMany(ctx context.Context, indexes []uint64, due int64) ([]uint64, error) {
	now := s.log.Node.Now()
	if last := now + int64(protocol.MaxDelay); due > last || due < 0 {
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: due in ns since 1970", Actual: uint64(due), Limit: uint64(last), Setting: "delay"}
	}
	records := make([]protocol.CancelRecord, len(indexes))
	for i, index := range indexes {
		records[i] = protocol.CancelRecord{Index: index, Due: uint64(max(due, now+int64(i)))}
	}
	return s.reschedule(ctx, records, false)
}

// reschedule cancels delayed batches, or moves those whose Due is not 0, and waits for the commit. It returns the
// tickets that were still waiting. With freeIDs, the IDs of the cancelled messages may be published again, even if they
// were cancelled earlier. It changes records.
func (s *Service) reschedule(ctx context.Context, records []protocol.CancelRecord, freeIDs bool) ([]uint64, error) {
	st, err := s.host.OpenAvailableForChange()
	if err != nil {
		return nil, err
	}
	var done []uint64
	applied := records[:0]
	for _, r := range records {
		if st.Delays().ApplyCancel(&r) || freeIDs && st.IDs().Table.HoldsCancelled(r.Index) {
			applied = append(applied, r)
			done = append(done, r.Index)
		}
	}
	if len(applied) == 0 {
		st.Unlock()
		return nil, nil
	}
	var key []byte
	if freeIDs {
		key = []byte(ids.FreeKey)
	}
	index, err := st.AppendCancels(key, applied...)
	if err != nil {
		st.Unlock()
		return nil, err
	}
	// Cancel the IDs only now. A failed append restores the delays, but not the IDs.
	for _, r := range applied {
		if r.Due == 0 {
			st.IDs().Table.Cancel(r.Index, freeIDs)
		}
	}
	st.Unlock()
	return done, s.log.WaitDurable(ctx, index)
}

// CancelOne cancels the message of a delayed batch whose ID has that jobwire.HashID, and waits for the commit. It
// reports false if the batch is not waiting. The batch's other messages keep their ticket, and get a new SCHEDULE
// record without the cancelled one.
//
// Errors: protocol.UnknownJob if the batch does not have the message; those of the log.
func (s *Service) CancelOne(ctx context.Context, ticket, idHash uint64) (bool, error) {
	st, err := s.host.OpenAvailableForChange()
	if err != nil {
		return false, err
	}
	t, state, found := st.Delays().Get(ticket)
	if !found || state != delaystate.Pending {
		st.Unlock()
		return false, nil
	}
	record, id, err := s.recordWithout(t, idHash)
	if err == nil && record == nil { // it is the batch's only message
		st.Unlock()
		return s.Cancel(ctx, ticket)
	}
	if err != nil {
		st.Unlock()
		return false, err
	}
	return s.replaceAndUnlock(ctx, st, t, record, id)
}

// replaceAndUnlock gives a waiting ticket a new SCHEDULE record, in which the message with that ID is cancelled, and
// waits for the commit. The ID may be empty.
func (s *Service) replaceAndUnlock(ctx context.Context, st Locked, t delaystate.Ticket, record, id []byte) (done bool, err error) {
	t.Size = uint32(len(record))
	if t.Carried, err = st.AppendReplacement(t.Index, record); err != nil {
		st.Unlock()
		return false, err
	}
	st.Delays().Add(t)
	marked, err := st.AppendIDMark(id, t.Index)
	st.Unlock()
	if err != nil {
		return true, err
	}
	return true, s.log.WaitDurable(ctx, max(t.Carried, marked))
}

// recordWithout cancels one message of a delayed batch: it returns a SCHEDULE record for the same ticket without the
// message whose ID has that hash, or nil if no other message is left. It also returns that ID.
func (s *Service) recordWithout(t delaystate.Ticket, idHash uint64) (record, cancelledID []byte, err error) {
	frames := s.log.Storage.FrameReader()
	defer frames.Close()
	f, err := logread.Scheduled(frames, t)
	if err != nil {
		return nil, nil, s.log.At(err)
	}
	rest := protocol.Batch{Prelude: f.Prelude()}
	rest.Prelude.Layout, rest.Prelude.Codec = protocol.LayoutPlain, 0
	records := protocol.Records(f)
	for records.Next() {
		r := &records.Record
		if id, has := r.Headers.Get(protocol.IDHeader); has && jobwire.HashID(id) == idHash {
			cancelledID = bytes.Clone(id)
		} else if err := rest.Add(r.Key, r.Value, r.Headers); err != nil {
			return nil, nil, err
		}
	}
	switch {
	case records.Err() != nil:
		return nil, nil, records.Err()
	case cancelledID == nil:
		return nil, nil, &protocol.Error{Code: protocol.UnknownJob, Detail: fmt.Sprintf("%s/%d#%d has no message with that ID", s.log.Topic.Name(), s.log.Number, t.Index)}
	case rest.Len() == 0:
		return nil, cancelledID, nil
	}
	record, err = replacement(t, protocol.AppendLike(nil, rest.Seal(), f))
	return record, cancelledID, err
}

// replacement returns the SCHEDULE record that gives a ticket other messages.
func replacement(t delaystate.Ticket, messages protocol.Frame) ([]byte, error) {
	record, err := protocol.AppendSchedule(nil, messages)
	if err != nil {
		return nil, err
	}
	return protocol.AppendCarried(nil, record, t.Index, uint64(t.Due))
}
