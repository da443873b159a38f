package partition

import (
	"cmp"
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/cron"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/schema"
	"github.com/millrace-mq/millrace/internal/message/binding"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// CronPartition is the partition that stores the recurring schedules of its topic.
const CronPartition = 0

// CronCounts returns the number of recurring schedules, and of those that cannot publish. It takes no lock.
func (p *Partition) CronCounts() (schedules, blocked uint64) {
	if p.served.Retired() {
		return 0, 0
	}
	return uint64(p.state.cron.schedules.Load()), uint64(p.state.cron.blocked.Load())
}

// PutCron creates or updates a recurring schedule and waits for the commit.
func (p *Partition) PutCron(ctx context.Context, spec *cronwire.Spec) (reply cronwire.PutReply, err error) {
	return PutCronAs(ctx, p, spec, "")
}

// PutCronAs is PutCron by a user, who becomes the owner if the schedule changes.
func PutCronAs(ctx context.Context, p *Partition, spec *cronwire.Spec, user string) (reply cronwire.PutReply, err error) {
	if err := cron.Normalize(spec); err != nil {
		return reply, err
	}
	if size, limit := uint64(cron.MessageSize(spec)), uint64(p.topic.Settings().MaxMessageBytes); size > limit {
		return reply, &protocol.Error{Code: protocol.TooLarge, Detail: "message of a schedule, with the broker's headers", Actual: size, Limit: limit, Setting: "max_message_bytes"}
	}
	var v *schema.Violations
	if s := p.topic.Schema(); s != nil && spec.HasValue {
		frame, err := protocol.AppendOpaque(nil, nil, []byte(spec.Value), 1)
		if err != nil {
			return reply, err
		}
		v = p.schema.Check(frame)
	}
	owned := cronwire.WithOwner(*spec, user)
	reply.Info, err = p.changeCron(ctx, spec.Name, func(t *cron.Table, now int64) (r *cronwire.Record, err error) {
		r, reply.Created, err = t.Put(&owned, now)
		if reply.Changed = r != nil; v != nil && v.Refuses(func(uint64) bool { return !reply.Changed }) != nil {
			return nil, schema.ErrViolates
		}
		if r != nil {
			if err := p.admitCron(r, reply.Created); err != nil {
				return nil, err
			}
		}
		return r, err
	})
	return reply, p.schema.Conclude(v, err)
}

// fewSchedules is how many schedules of a topic the releases before meta.LevelManySchedules can read.
const fewSchedules = 1000

// admitCron refuses a new or larger schedule for which there is no room. state.mu is held.
func (p *Partition) admitCron(r *cronwire.Record, created bool) error {
	table := &p.state.cron.table
	if created && table.Len() >= fewSchedules {
		if err := p.served.RequireLevel(meta.LevelManySchedules); err != nil {
			refusal := *code.CodeOf(err)
			refusal.Detail = fmt.Sprintf("more than %d recurring schedules in a topic: %s", fewSchedules, refusal.Detail)
			return &refusal
		}
	}
	return p.memory.Admit(budget.Schedules, table.Growth(r))
}

// PauseCron pauses or resumes a recurring schedule and waits for the commit.
func (p *Partition) PauseCron(ctx context.Context, name string, paused bool) (cronwire.Info, error) {
	return p.changeCron(ctx, name, func(t *cron.Table, now int64) (*cronwire.Record, error) { return t.Pause(name, paused, now) })
}

// DeleteCron removes a recurring schedule and waits for the commit.
func (p *Partition) DeleteCron(ctx context.Context, name string) error {
	_, err := p.changeCron(ctx, name, func(t *cron.Table, _ int64) (*cronwire.Record, error) {
		if err := binding.From(ctx).CheckVersion(name, t.Version(name)); err != nil {
			return nil, err
		}
		return t.Delete(name)
	})
	return err
}

// changeCron commits the record that decide returns, and describes the schedule unless the record removed it.
func (p *Partition) changeCron(ctx context.Context, name string, decide func(t *cron.Table, now int64) (*cronwire.Record, error)) (info cronwire.Info, err error) {
	st, err := p.openServedForChange()
	if err != nil {
		return info, err
	}
	if err := st.cron.fireDue(st.now, name); err != nil { // so that the change cannot drop an occurrence that is just due
		p.unlockState()
		return info, err
	}
	r, refusal := decide(&st.cron.table, st.now)
	var index uint64
	if r != nil {
		index, err = st.cron.write(r, st.now)
	}
	if err == nil && refusal == nil && (r == nil || !r.Removed) {
		info, err = st.cron.table.Describe(name, st.now, st.cron.routing(), 1)
	}
	p.unlockState()
	switch {
	case err != nil:
		return info, err
	case r != nil:
		return info, p.WaitDurable(ctx, index)
	}
	if err := p.served.Flush(ctx); err != nil { // the answer may rest on a record that is not committed yet
		return info, p.served.At(err)
	}
	return info, refusal
}

// Crons describes one recurring schedule, or a page of them.
func (p *Partition) Crons(ctx context.Context, m *cronwire.List) (page cronwire.ListReply, err error) {
	if m.Times > cronwire.MaxTimes {
		return page, &protocol.Error{Code: protocol.TooLarge, Detail: "upcoming times of a schedule", Actual: uint64(m.Times), Limit: cronwire.MaxTimes, Setting: "cron_times"}
	}
	st, err := p.openServed()
	if err != nil {
		return page, err
	}
	page, err = st.cron.list(m, st.now)
	p.unlockState()
	if err := p.Barrier(ctx); err != nil {
		return page, err
	}
	return page, err
}

// fireCron is the scheduler's step for recurring schedules. It reports whether more are due.
func (p *Partition) fireCron(log *storage.Log) (more bool, err error) {
	if p.state.cron.schedules.Load() == 0 {
		return false, nil
	}
	st, err := p.openStateForChange(log)
	if err != nil {
		return false, err
	}
	owners := p.rt.cron.owners.server.Load()
	outdated := st.cron.offset != st.offset || st.cron.owners != owners // the clock was set, or the server has started
	st.cron.owners = owners
	more, err = st.cron.step(st.now, st.offset)
	p.unlockStateAll()
	if outdated {
		p.reviewCron()
	}
	return more, err
}

// AppendOccurrences appends the frames of occurrences, except those that the partition already has, and waits until
// all are committed. Their tickets must rise.
func (p *Partition) AppendOccurrences(ctx context.Context, frames []byte) error {
	st, err := p.openServed()
	if err != nil {
		return err
	}
	run, err := newOccurrences(frames, st.cron.accepted)
	if err == nil && run.Frames > 0 {
		err = p.appendOccurrences(run)
	}
	index := p.served.Written().Index
	p.unlockState()
	if err != nil {
		return err
	}
	if run.Frames == 0 && p.log.Durable().Index < index {
		p.log.RequestSync()
	}
	p.WakeTail(false)
	return p.WaitDurable(ctx, index)
}

// newOccurrences verifies frames, and returns those whose tickets are above accepted.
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

// appendOccurrences appends a run under the conditions of a publish. state.mu is held.
func (p *Partition) appendOccurrences(run protocol.Run) error {
	if err := cmp.Or(p.destination(), p.backlogRefusesOccurrences()); err != nil {
		return err
	}
	if _, err := p.appender.Append(appender.Messages, true, storage.Entry{Run: run}); err != nil {
		return err
	}
	boundary.Reached("cron-appended")
	p.state.cron.fullAt = 0
	p.state.feed(run.Bytes)
	for _, q := range p.state.queues {
		q.meter.comingScheduled += run.Records
	}
	p.rt.Counts.CronPublished.Add(run.Records)
	return nil
}

// backlogRefusesOccurrences is backlogFull, except that it accepts refused occurrences once other messages have
// overtaken them. Producers retry more often, so they would otherwise take all the room. state.mu is held.
func (p *Partition) backlogRefusesOccurrences() error {
	c, end := &p.state.cron, p.served.Written().Offset
	if c.fullAt != 0 && end > c.fullAt {
		return nil
	}
	err := p.backlogFull()
	if err != nil {
		c.fullAt = end
	}
	return err
}
