package cron

import (
	"cmp"
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/schema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage"
)

// Partition is the partition that stores the recurring schedules of its topic.
const Partition = 0

// Counts returns the number of recurring schedules, and of those that cannot publish. It takes no lock.
func (s *Service) Counts() (schedules, blocked uint64) {
	if s.log.Retired() {
		return 0, 0
	}
	return uint64(s.schedules.Load()), uint64(s.blocked.Load())
}

// Put creates or updates a schedule and waits for the commit. The user becomes the owner if the schedule changes.
func (s *Service) Put(ctx context.Context, spec *cronwire.Spec, user string) (cronwire.PutReply, error) {
	return s.put(ctx, spec, 0, user)
}

// put creates or changes a recurring schedule. declared is the revision that the client gives it, or 0. If the schedule
// already has a newer one, nothing changes and the reply describes it as it is. A message that violates the schema is
// refused only if the schedule would change.
func (s *Service) put(ctx context.Context, spec *cronwire.Spec, declared uint64, user string) (reply cronwire.PutReply, err error) {
	if err := cronstate.Normalize(spec); err != nil {
		return reply, err
	}
	var violations *schema.Violations
	if spec.HasValue {
		frame, err := protocol.AppendOpaque(nil, nil, []byte(spec.Value), 1)
		if err != nil {
			return reply, err
		}
		violations = s.schema.Check(frame)
	}
	owned := cronwire.WithOwner(*spec, user)
	reply.Info, err = s.change(ctx, spec.Name, func(t *cronstate.Table, now int64) (r *cronwire.Record, err error) {
		inForce := t.Revision(spec.Name)
		if (settingrules.RevisionComparison{Declared: declared, InForce: inForce}).Outdated() {
			// A newer revision is in force. The message is not stored, so its violations do not count.
			violations = nil
			return nil, nil
		}
		if err := cronstate.CheckSize(spec, uint64(s.log.Topic.Settings().MaxMessageBytes)); err != nil {
			return nil, err
		}
		r, reply.Created, err = t.Put(&owned, max(declared, inForce), now)
		if reply.Changed = r != nil; violations != nil && violations.Refuses(func(uint64) bool { return !reply.Changed }) != nil {
			return nil, schema.ErrViolates
		}
		if r != nil {
			if err := s.log.Memory.Admit(budget.Schedules, t.Growth(r)); err != nil {
				return nil, err
			}
		}
		return r, err
	})
	return reply, s.schema.Conclude(violations, err)
}

// Pause pauses or resumes a recurring schedule and waits for the commit.
func (s *Service) Pause(ctx context.Context, name string, paused bool) (cronwire.Info, error) {
	return s.change(ctx, name, func(t *cronstate.Table, now int64) (*cronwire.Record, error) { return t.Pause(name, paused, now) })
}

// Delete removes a recurring schedule and waits for the commit.
func (s *Service) Delete(ctx context.Context, name string) error {
	_, err := s.change(ctx, name, func(t *cronstate.Table, _ int64) (*cronwire.Record, error) {
		if err := binding.From(ctx).CheckVersion(name, t.Version(name)); err != nil {
			return nil, err
		}
		return t.Delete(name)
	})
	return err
}

// change carries out a request about the named schedule. decide runs under the partition's lock, and returns the record
// to append, nil if nothing changes, or a refusal. change appends the record, waits for its commit, and describes the
// schedule as it then is. Of a removed one, it gives only the name and the revision.
func (s *Service) change(ctx context.Context, name string, decide func(t *cronstate.Table, now int64) (*cronwire.Record, error)) (info cronwire.Info, err error) {
	s.validateDue(name)
	st, err := s.host.OpenAvailableForChange()
	if err != nil {
		return info, err
	}
	if err := st.Cron().fireDue(st.Now(), name); err != nil { // so that the change cannot drop an occurrence that is just due
		st.Unlock()
		return info, err
	}
	r, refusal := decide(&st.Cron().Table, st.Now())
	var index uint64
	if r != nil {
		index, err = st.Cron().write(r, st.Now())
	}
	info = cronwire.Info{Spec: cronwire.Spec{Name: name, Lane: protocol.LaneNormal}, Revision: st.Cron().Table.Revision(name)}
	if err == nil && refusal == nil && st.Cron().Table.Has(name) {
		info, err = st.Cron().Table.Describe(name, st.Now(), st.Cron().routing(), 1)
	}
	st.Unlock()
	switch {
	case err != nil:
		return info, err
	case r != nil:
		return info, s.log.WaitDurable(ctx, index)
	}
	if err := s.log.Flush(ctx); err != nil { // the answer may rest on a record that is not committed yet
		return info, s.log.At(err)
	}
	return info, refusal
}

// List describes one recurring schedule, or a page of them.
func (s *Service) List(ctx context.Context, m *cronwire.List) (page cronwire.ListReply, err error) {
	if m.Times > cronwire.MaxTimes {
		return page, &protocol.Error{Code: protocol.TooLarge, Detail: "upcoming times of a schedule", Actual: uint64(m.Times), Limit: cronwire.MaxTimes, Setting: "cron_times"}
	}
	st, err := s.host.OpenAvailable()
	if err != nil {
		return page, err
	}
	page, err = st.Cron().list(m, st.Now())
	st.Unlock()
	if err := s.log.Barrier(ctx); err != nil {
		return page, err
	}
	return page, err
}

// Fire is the part of the partition's timer that fires the recurring schedules which are due, and reports whether more
// are. If the clock was set or the server has started since the last call, it also reviews which schedules are blocked,
// because both can change that.
func (s *Service) Fire() (more bool, err error) {
	if s.schedules.Load() == 0 {
		return false, nil
	}
	s.validateDue("")
	st, err := s.host.OpenAvailableForChange()
	if err != nil {
		return false, err
	}
	owners := s.publisher.owners.server.Load()
	outdated := st.Cron().offset != st.ClockOffset() || st.Cron().owners != owners // the clock was set, or the server has started
	st.Cron().owners = owners
	more, err = st.Cron().step(st.Now(), st.ClockOffset())
	st.UnlockAll()
	if outdated {
		s.Review()
	}
	return more, err
}

// AppendOccurrences stores the messages that recurring schedules have fired (occurrences) in this partition, and waits
// for their commit. Their tickets must rise. The sender repeats them after a failure, so those that the partition
// already has are skipped, but their commit is still awaited.
func (s *Service) AppendOccurrences(ctx context.Context, frames []byte) error {
	st, err := s.host.OpenAvailable()
	if err != nil {
		return err
	}
	run, err := newOccurrences(frames, st.Cron().accepted)
	if err == nil && run.Frames > 0 {
		err = s.appendOccurrences(st, run)
	}
	index := s.log.Written().Index
	st.Unlock()
	if err != nil {
		return err
	}
	if run.Frames == 0 && s.log.Storage.Durable().Index < index {
		// Nothing was appended, so nothing else would flush the first copies.
		s.log.Storage.RequestSync()
	}
	s.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
	return s.log.WaitDurable(ctx, index)
}

// newOccurrences verifies the frames of a recurring schedule's occurrences, and returns those that the partition does
// not have yet. A source sends them again after a failure. Their tickets ascend, so the new ones are those above
// accepted.
func newOccurrences(frames []byte, accepted uint64) (run protocol.Run, err error) {
	for rest, previous := frames, uint64(0); len(rest) > 0; {
		n, err := protocol.CheckStored(rest, protocol.MaxDataFrame)
		if err != nil {
			return run, err
		}
		if n == 0 || n > len(rest) {
			return run, &protocol.Error{Code: protocol.BadFrame, Detail: "the frame of an occurrence is incomplete"}
		}
		f := protocol.Frame(rest[:n])
		pre := f.Prelude()
		if f.Header().RecordCount() != 1 || !cronwire.IsOccurrence(pre.Ticket) || pre.Ticket <= previous {
			return run, &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("ticket %d is not that of the next occurrence", pre.Ticket)}
		}
		previous = pre.Ticket
		if pre.Ticket > accepted {
			if run.Frames == 0 {
				run.Bytes = rest
			}
			run.Frames, run.Records, run.Flags = run.Frames+1, run.Records+1, run.Flags|pre.Flags
		}
		rest = rest[n:]
	}
	return run, nil
}

// appendOccurrences appends new messages of recurring schedules and tells the queues. Like a publish, they are refused
// if the topic requires a queue and has none, or is at its max_backlog. The sender then tries again later.
func (s *Service) appendOccurrences(st Locked, run protocol.Run) error {
	if err := cmp.Or(s.log.Destination(), s.backlogRefusesOccurrences(st)); err != nil {
		return err
	}
	if _, err := s.appender.Append(appender.Messages, true, storage.Entry{Run: run}); err != nil {
		return err
	}
	boundary.Reached("cron-appended")
	st.Cron().fullAt = 0
	st.ApplyOccurrences(run)
	s.log.Node.Counts.CronPublished.Add(run.Records)
	return nil
}

// backlogRefusesOccurrences applies max_backlog to the messages of recurring schedules. After a refusal it remembers
// where the log ended. If other messages have been accepted since, the scheduled ones pass even though the partition is
// full again. Producers retry more often, and would otherwise take all the room.
func (s *Service) backlogRefusesOccurrences(st Locked) error {
	c, end := st.Cron(), s.log.Written().Offset
	if c.fullAt != 0 && end > c.fullAt {
		return nil
	}
	err := st.BacklogFull()
	if err != nil {
		c.fullAt = end
	}
	return err
}

// Version returns the log index of a recurring schedule's last change, or 0 if there is no such schedule. A later
// request to delete the schedule can be bound to that version, so that it does not hit a newer one. It confirms that
// this node still leads before it answers.
func (s *Service) Version(ctx context.Context, name string) (uint64, error) {
	st, err := s.host.OpenAvailable()
	if err != nil {
		return 0, err
	}
	version := st.Cron().Table.Version(name)
	st.Unlock()
	_, err = s.log.ReadBarrier(ctx)
	return version, err
}
