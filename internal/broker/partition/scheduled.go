package partition

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Schedule is ScheduleOnce with the receipt unpacked.
func (p *Partition) Schedule(run protocol.Run, sync bool) (ticket uint64, end storage.End, err error) {
	e := storage.Entry{Run: run}
	r := p.ScheduleOnce(&e, sync)
	if r.Err != nil {
		return 0, end, r.Err
	}
	return e.Base, p.served.Written(), nil
}

// ScheduleOnce appends a run of delayed batches as SCHEDULE records, skipping duplicates. A batch's ticket is the
// index of its record.
func (p *Partition) ScheduleOnce(e *storage.Entry, sync bool) Receipt {
	v := p.topic.Schema().check(p.rt, e.Run.Bytes)
	r := p.scheduleOnce(e, v, sync)
	r.Err = p.conclude(v, r.Err)
	return r
}

func (p *Partition) scheduleOnce(e *storage.Entry, v *violations, sync bool) Receipt {
	log, err := p.served.Ready()
	if err == nil {
		err = checkDelays(e.Run, p.rt.Now())
	}
	if err != nil {
		return Receipt{Err: err}
	}
	if hasIDs(&e.Run) {
		return p.appendWithIDs(e, v, true, sync, atOnce)
	}
	st, err := p.openState(log)
	if err != nil {
		return Receipt{Err: err}
	}
	d := &p.producers
	d.mu.Lock()
	r := [1]Receipt{d.takeDelayed(&e.Run, uint64(p.rt.Now()))}
	end, err := p.served.Written(), v.refusesTaken(&r[0])
	if err == nil {
		end, err = p.scheduleTaken(sync)
	}
	if err == nil {
		d.commit()
	} else {
		d.table.TakeBack()
	}
	entries := [1]storage.Entry{*e}
	d.answer(entries[:], r[:], end.Index, err)
	e.Base = entries[0].Base
	wrote := err == nil && len(d.runs) > 0
	st.saved.dirty = st.saved.dirty || wrote
	p.countProducers(r[:], d.done())
	d.mu.Unlock()
	p.unlockState()
	if sync && !wrote && log.Durable().Index < log.Written().Index { // duplicates must become durable too
		log.RequestSync()
	}
	return r[0]
}

// scheduleTaken appends the runs that the producer table accepted, and sets their bases to tickets. state.mu and
// producers.mu are held.
func (p *Partition) scheduleTaken(sync bool) (end storage.End, err error) {
	runs := p.producers.runs
	if len(runs) == 0 {
		return p.served.Written(), nil
	}
	if err := p.destination(); err != nil {
		return p.served.Written(), err
	}
	if err := p.backlogFull(); err != nil {
		return p.served.Written(), err
	}
	var frames uint32
	var messages uint64
	for i := range runs {
		frames += runs[i].Run.Frames
		messages += runs[i].Run.Records
	}
	if err := p.state.delays.checkRoom(frames, p.memory); err != nil {
		return p.served.Written(), p.served.At(err)
	}
	records, err := p.state.delays.toRecords(runs)
	if err != nil {
		return p.served.Written(), err
	}
	end, err = p.appender.Append(appender.Delayed, sync, runs...)
	if err != nil {
		return p.served.Written(), err
	}
	boundary.Reached("schedule-appended")
	index := end.Index - uint64(frames) + 1
	for i := range runs {
		runs[i].Base = index
		index += uint64(runs[i].Run.Frames)
	}
	p.rt.Counts.Scheduled.Add(uint64(frames))
	p.intake.add(activity.Delayed, messages)
	index = runs[0].Base
	return end, logread.EachFrame(records, func(f protocol.Frame) error {
		p.state.delays.Add(schedule.Ticket{Index: index, Due: int64(f.Prelude().DeliverAt), Size: uint32(len(f))})
		index++
		return nil
	})
}

// checkDelays refuses frames without a due time or with one beyond protocol.MaxDelay.
func checkDelays(run protocol.Run, now int64) error {
	last := uint64(now) + uint64(protocol.MaxDelay)
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		switch pre := f.Prelude(); {
		case pre.Flags&protocol.FlagDeliverAt == 0:
			return &protocol.Error{Code: protocol.BadRequest, Detail: "a run mixes delayed and immediate messages; send them in separate runs"}
		case pre.DeliverAt > last:
			return &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: deliverAt in ns since 1970", Actual: pre.DeliverAt, Limit: last, Setting: "delay"}
		}
		return nil
	})
}

// fire appends one batch of due messages to the stream, and reports whether more are due.
func (p *Partition) fire(now int64) (more bool, err error) {
	st, err := p.openServed()
	if err != nil {
		return false, err
	}
	due := &p.due
	due.tickets = st.delays.Take(now, fireBatch, due.tickets[:0])
	built, sorting := st.built, st.delays.Sorting()
	p.unlockState()
	pace := &p.timer.pace
	pace.Full = pace.Full || len(due.tickets) == fireBatch
	pace.Crowd = pace.Crowd || sorting
	if len(due.tickets) == 0 {
		return sorting, nil
	}
	left, err := due.read(p.log, p.loseScheduled)
	boundary.Reached("fire-read")
	p.lockState()
	if st.built != built || st.broken != nil { // the rebuild made them all pending again
		p.unlockState()
		return true, err
	}
	for _, t := range due.tickets[len(due.tickets)-left:] {
		st.delays.Return(t.Index)
	}
	fired := due.tickets[:len(due.tickets)-left]
	if err == nil && len(fired) > 0 {
		err = p.appendFired(fired, due.run)
	}
	if err != nil {
		for _, t := range fired {
			st.delays.Return(t.Index)
		}
	}
	p.unlockStateAll()
	if err == nil {
		p.WakeTail(false)
		p.rt.Counts.Fired.Add(uint64(len(fired)))
	}
	return err == nil, err
}

// loseScheduled cancels a ticket whose record is damaged or missing, unless another replica may hold it.
func (p *Partition) loseScheduled(t schedule.Ticket, why error) error {
	if p.served.HandOverFor(why) {
		return fmt.Errorf("%w; if no replica can read it, run millrace delay cancel %s/%d#%d", why, p.topic.Name(), p.number, t.Index)
	}
	var corrupt *storage.CorruptError
	if !errors.As(why, &corrupt) && !errors.Is(why, storage.ErrNoFrame) && !errors.Is(why, protocol.BadFrame) && !errors.Is(why, protocol.BadChecksum) {
		return why
	}
	p.rt.Log.Error("a delayed message is lost: cannot read its record", "ticket", t.Index, "error", p.served.At(why))
	p.rt.Counts.ScheduleLost.Add(1)
	st, err := p.openState(p.log)
	if err != nil {
		return err
	}
	defer p.unlockState()
	r := protocol.CancelRecord{Index: t.Index}
	st.mentionTicket(t.Index)
	if _, err := p.appendControl(protocol.ControlCancel, r.AppendTo(nil)); err != nil {
		return err
	}
	st.delays.Fired(t.Index)
	p.ids.table.Cancel(t.Index, false)
	return nil
}

// appendFired appends the frames of due batches. state.mu is held.
func (p *Partition) appendFired(fired []schedule.Ticket, run protocol.Run) error {
	st := &p.state
	st.runs = append(st.runs[:0], storage.Entry{Run: run})
	_, err := p.appender.Append(appender.Due, p.served.VisibleWhenDurable(), st.runs...)
	base := st.runs[0].Base
	clear(st.runs)
	if err != nil {
		return err
	}
	boundary.Reached("fire-appended")
	p.fired.note(p.rt, fired, run.Bytes, base)
	st.feed(run.Bytes)
	for _, q := range st.queues {
		q.meter.comingDue += run.Records
	}
	return nil
}

// CancelScheduled cancels a delayed batch and waits for the commit.
func (p *Partition) CancelScheduled(ctx context.Context, index uint64) (bool, error) {
	return p.reschedule(ctx, protocol.CancelRecord{Index: index}, false)
}

// CancelAndFreeIDs is CancelScheduled that also forgets the IDs of the batch, even if it was cancelled before.
func (p *Partition) CancelAndFreeIDs(ctx context.Context, index uint64) (bool, error) {
	return p.reschedule(ctx, protocol.CancelRecord{Index: index}, true)
}

// MoveScheduled changes when a delayed batch is due and waits for the commit.
func (p *Partition) MoveScheduled(ctx context.Context, index uint64, due int64) (bool, error) {
	now := p.rt.Now()
	if last := now + int64(protocol.MaxDelay); due > last || due < 0 {
		return false, &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: due in ns since 1970", Actual: uint64(due), Limit: uint64(last), Setting: "delay"}
	}
	return p.reschedule(ctx, protocol.CancelRecord{Index: index, Due: uint64(max(due, now))}, false)
}

func (p *Partition) reschedule(ctx context.Context, r protocol.CancelRecord, freeIDs bool) (bool, error) {
	st, err := p.openServedForChange()
	if err != nil {
		return false, err
	}
	if !st.delays.cancel(&r) && !(freeIDs && p.ids.table.HoldsCancelled(r.Index)) {
		p.unlockState()
		return false, nil
	}
	var key []byte
	if freeIDs {
		key = []byte(freeIDsKey)
	}
	st.out = protocol.AppendControl(st.out, protocol.ControlCancel, key, r.AppendTo(nil))
	st.mentionTicket(r.Index)
	index, err := p.appendRecords(p.log, true)
	if err == nil && r.Due == 0 { // not before: a rebuild leaves the IDs alone
		p.ids.table.Cancel(r.Index, freeIDs)
	}
	p.unlockState()
	if err != nil {
		return false, err
	}
	return true, p.WaitDurable(ctx, index)
}

// Scheduled summarizes the delayed batches and lists one page of them.
func (p *Partition) Scheduled(m *protocol.ScheduleList) (reply protocol.ScheduleListReply, err error) {
	if unknown := m.Flags &^ protocol.ScheduleCountsOnly; unknown != 0 {
		return reply, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("undefined flags 0x%04x of SCHEDULE_LIST's arguments", unknown)}
	}
	limit := int(m.Limit)
	if limit == 0 || limit > protocol.MaxScheduleItems {
		limit = protocol.MaxScheduleItems
	}
	st, err := p.openServed()
	if err != nil {
		return reply, err
	}
	reply, list := st.delays.list(m, p.rt.Now(), limit+1)
	p.unlockState()
	r := p.log.FrameReader()
	defer r.Close()
	for i, t := range list {
		if i == limit || !reply.AddIfFits(scheduleItem(r, t)) {
			reply.More = true
			break
		}
	}
	return reply, nil
}

// scheduleItem describes a ticket, with its key and priority if its record is readable.
func scheduleItem(r *storage.FrameReader, t schedule.Ticket) protocol.ScheduleItem {
	it := protocol.ScheduleItem{Index: t.Index, Due: uint64(t.Due), Size: t.Size, Lane: protocol.LaneNormal}
	f, err := logread.Scheduled(r, t)
	if err != nil {
		return it
	}
	pre := f.Prelude()
	it.Records, it.Lane = f.Header().RecordCount(), pre.EffectiveLane()
	if records := protocol.Records(f); records.Next() && records.Record.Key != nil {
		it.HasKey, it.Key = true, string(records.Record.Key)
	}
	return it
}
