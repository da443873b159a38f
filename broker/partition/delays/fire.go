package delays

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// To fire a delayed batch is to publish it when it is due: its messages are copied from their SCHEDULE record to the
// end of the log, where they get offsets.

// dueBatches is the delayed batches that one step of the scheduler fires.
type dueBatches struct {
	tickets []delaystate.Ticket
	entry   [1]storage.Entry // scratch
	run     protocol.Run     // their frames
}

// read reads the messages of the due tickets from their SCHEDULE records into d.run, ready to be appended. It stops
// after fireBatchBytes or at an error, and returns how many tickets at the end of d.tickets it has not read. A ticket
// whose record is unreadable is passed to lose, and dropped if lose returns nil.
func (d *dueBatches) read(log *storage.Log, lose func(delaystate.Ticket, error) error) (left int, err error) {
	r := log.FrameReader()
	defer r.Close()
	d.run = protocol.Run{Bytes: d.run.Bytes[:0], Flags: protocol.FlagsMarked}
	kept := d.tickets[:0]
	for i, t := range d.tickets {
		if len(d.run.Bytes) > fireBatchBytes {
			left = len(d.tickets) - i
			break
		}
		f, err := logread.Scheduled(r, t)
		if err != nil {
			if err := lose(t, err); err != nil {
				return len(d.tickets) - i, err
			}
			continue
		}
		d.run.Frames, d.run.Records = d.run.Frames+1, d.run.Records+uint64(f.Header().RecordCount())
		d.run.Bytes = protocol.AppendFired(d.run.Bytes, f, t.Index)
		kept = append(kept, t)
	}
	d.tickets = append(kept, d.tickets[len(d.tickets)-left:]...)
	return left, nil
}

// Fire publishes some of the delayed messages that are due, and reports whether to call it again. It takes their
// tickets under the state's lock, reads their messages without it, and locks again to append them. Tickets that were
// not published are put back. It also tells the scheduler through pace whether the partition is busy. Calls must not
// overlap.
func (s *Service) Fire(now int64, pace *delaystate.Pace) (more bool, err error) {
	st, err := s.host.OpenAvailable()
	if err != nil {
		return false, err
	}
	due := &s.due
	due.tickets = st.Delays().Take(now, fireBatch, due.tickets[:0])
	built, sorting := st.Version(), st.Delays().Sorting()
	st.Unlock()
	pace.Full = pace.Full || len(due.tickets) == fireBatch
	pace.Crowd = pace.Crowd || sorting
	if len(due.tickets) == 0 {
		return sorting, nil
	}
	unread, err := due.read(s.log.Storage, s.Lose)
	boundary.Reached("fire-read")
	st = s.host.Lock()
	// If the state was rebuilt meanwhile, all these tickets are pending again, so what was read is discarded.
	if st.Version() != built || st.Broken() != nil {
		st.Unlock()
		return true, err
	}
	// Put back the last tickets, whose messages were not read.
	for _, t := range due.tickets[len(due.tickets)-unread:] {
		st.Delays().Return(t.Index)
	}
	fired := due.tickets[:len(due.tickets)-unread]
	if err == nil && len(fired) > 0 {
		err = s.appendFired(st, fired, due.run)
	}
	if err != nil {
		for _, t := range fired {
			st.Delays().Return(t.Index)
		}
	}
	st.UnlockAll()
	if err == nil {
		s.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
		s.log.Node.Counts.Fired.Add(uint64(len(fired)))
	}
	return err == nil, err
}

// Lose handles a delayed batch whose record could not be read because of why. If the record is damaged or missing for
// good, it cancels the ticket and logs the loss, so that the other messages can go on. It returns an error instead if
// the failure may pass, or if another replica may have the record, to which it hands the leadership.
func (s *Service) Lose(t delaystate.Ticket, why error) error {
	if s.log.HandOverFor(why) {
		return fmt.Errorf("%w; if no replica can read it, run millrace delay cancel %s/%d#%d", why, s.log.Topic.Name(), s.log.Number, t.Index)
	}
	var corrupt *storage.CorruptError
	if !errors.As(why, &corrupt) && !errors.Is(why, storage.ErrNoFrame) && !errors.Is(why, protocol.BadFrame) && !errors.Is(why, protocol.BadChecksum) {
		return why
	}
	s.log.Node.Log.Error("a delayed message is lost: cannot read its record", "ticket", t.Index, "error", s.log.At(why))
	s.log.Node.Counts.ScheduleLost.Add(1)
	st, err := s.host.OpenAvailable()
	if err != nil {
		return err
	}
	defer st.Unlock()
	r := protocol.CancelRecord{Index: t.Index}
	if _, err := st.AppendCancels(nil, r); err != nil {
		return err
	}
	st.Delays().Fired(t.Index)
	st.IDs().Table.Cancel(t.Index, false) // false = the IDs may not be published again
	return nil
}

// appendFired appends the messages of due tickets, which are in run, to the log. It then records how late they are, and
// applies them to the state, which removes their tickets and tells the queues.
func (s *Service) appendFired(st Locked, fired []delaystate.Ticket, run protocol.Run) error {
	entry := s.due.entry[:]
	entry[0] = storage.Entry{Run: run}
	_, err := s.appender.Append(appender.Due, s.log.VisibleWhenDurable(), entry...)
	base := entry[0].Base
	clear(entry)
	if err != nil {
		return err
	}
	boundary.Reached("fire-appended")
	s.fired.note(s.log.Node, fired, run.Bytes, base)
	st.ApplyDue(run)
	return nil
}

// firedFrames are the delayed batches that have fired and were not yet sent to a reader.
type firedFrames struct {
	n    atomic.Int64 // length of sent, for readers that do not hold mu
	mu   sync.Mutex
	sent delaystate.Outgoing // guarded by mu
}

// note records for metrics how late some delayed batches were published. frames has one frame for each ticket in fired,
// and begins at the offset base. It also remembers each batch's offset and due time, so that Sending can measure how
// late it reaches a reader.
func (f *firedFrames) note(node *env.Node, fired []delaystate.Ticket, frames []byte, base uint64) {
	m := node.Meters
	if m == nil {
		return
	}
	now, i := node.Now(), 0
	f.mu.Lock()
	defer f.mu.Unlock()
	err := logread.EachFrame(frames, func(frame protocol.Frame) error {
		m.DelayFire.Observe(now - fired[i].Due)
		f.sent.Add(base, fired[i].Due)
		base += uint64(frame.Header().RecordCount())
		i++
		return nil
	})
	if err != nil || i != len(fired) {
		panic("broker: fired frames and their tickets do not match")
	}
	f.n.Store(int64(f.sent.Len()))
}

// Sending records how late the fired batches in [from, to) reach a reader. It takes no lock unless one is unsent.
func (s *Service) Sending(from, to uint64) {
	f := &s.fired
	if f.n.Load() == 0 {
		return
	}
	now, m := s.log.Node.Now(), s.log.Node.Meters
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sent.Take(from, to, func(due int64) { m.DelaySend.Observe(now - due) })
	f.n.Store(int64(f.sent.Len()))
}

// Unsent is the number of fired batches that no reader has got yet.
func (s *Service) Unsent() int64 { return s.fired.n.Load() }
