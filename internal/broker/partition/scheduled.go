package partition

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// maxScheduled bounds the delayed batches of a partition.
	maxScheduled = 2_000_000
	// fireBatch and fireBatchBytes bound what one step of firing appends.
	fireBatch      = 256
	fireBatchBytes = 1 << 20
)

// Schedule is ScheduleOnce with the receipt unpacked.
func (p *Partition) Schedule(run protocol.Run, sync bool) (ticket uint64, end storage.End, err error) {
	e := storage.Entry{Run: run}
	r := p.ScheduleOnce(&e, sync)
	if r.Err != nil {
		return 0, end, r.Err
	}
	return e.Base, p.written(), nil
}

// ScheduleOnce appends a run of delayed batches as SCHEDULE records, skipping duplicates. A batch's ticket is the
// index of its record.
func (p *Partition) ScheduleOnce(e *storage.Entry, sync bool) Receipt {
	log, err := p.ready()
	if err == nil {
		err = p.checkDelays(e.Run)
	}
	if err != nil {
		return Receipt{Err: err}
	}
	if hasIDs(&e.Run) {
		return p.appendWithIDs(e, true, sync, atOnce)
	}
	st, err := p.openState(log)
	if err != nil {
		return Receipt{Err: err}
	}
	d := &p.producers
	d.mu.Lock()
	r := [1]Receipt{d.takeDelayed(&e.Run, uint64(p.rt.Now()))}
	end, err := p.scheduleTaken(sync)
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
		return p.written(), nil
	}
	if err := p.destination(); err != nil {
		return p.written(), err
	}
	if err := p.backlogFull(); err != nil {
		return p.written(), err
	}
	records, frames, size, err := p.toRecords(runs)
	if err != nil {
		return p.written(), err
	}
	end, err = p.write(runs, freeSpace, sync)
	if err != nil {
		p.rt.Counts.AppendErrors.Add(1)
		return p.written(), p.at(err)
	}
	boundary.Reached("schedule-appended")
	index := end.Index - uint64(frames) + 1
	for i := range runs {
		runs[i].Base = index
		index += uint64(runs[i].Run.Frames)
	}
	p.rt.Counts.Scheduled.Add(uint64(frames))
	p.rt.Counts.Bytes.Add(size)
	p.grew(size)
	p.flow.Bytes.Add(size)
	index = runs[0].Base
	return end, eachFrame(records, func(f protocol.Frame) error {
		p.state.delays.Add(schedule.Ticket{Index: index, Due: int64(f.Prelude().DeliverAt), Size: uint32(len(f))})
		index++
		return nil
	})
}

// toRecords replaces the frames of runs with SCHEDULE records. size is the size of the original frames.
func (p *Partition) toRecords(runs []storage.Entry) (records []byte, frames uint32, size uint64, err error) {
	for i := range runs {
		frames += runs[i].Run.Frames
		size += uint64(len(runs[i].Run.Bytes))
	}
	if n := p.state.delays.Len() + int(frames); n > maxScheduled {
		return nil, 0, 0, p.at(&protocol.Error{Code: protocol.Quota, Detail: "delayed batches of the partition", Actual: uint64(n), Limit: maxScheduled, Setting: "scheduled"})
	}
	records = p.records[:0]
	ends := make([]int, 0, 8)
	for i := range runs {
		err := eachFrame(runs[i].Run.Bytes, func(f protocol.Frame) error {
			records, err = protocol.AppendSchedule(records, f)
			return err
		})
		if err != nil {
			return nil, 0, 0, err
		}
		ends = append(ends, len(records))
	}
	from := 0
	for i, end := range ends {
		r := &runs[i].Run
		r.Bytes, r.Records = records[from:end:end], 0
		from = end
	}
	if cap(records) <= 2*fireBatchBytes {
		p.records = records[:0]
	}
	return records, frames, size, nil
}

// checkDelays refuses frames without a due time or with one beyond protocol.MaxDelay.
func (p *Partition) checkDelays(run protocol.Run) error {
	last := uint64(p.rt.Now()) + uint64(protocol.MaxDelay)
	return eachFrame(run.Bytes, func(f protocol.Frame) error {
		switch pre := f.Prelude(); {
		case pre.Flags&protocol.FlagDeliverAt == 0:
			return &protocol.Error{Code: protocol.BadRequest, Detail: "a run mixes delayed and immediate messages; send them in separate runs"}
		case pre.DeliverAt > last:
			return &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: deliverAt in ns since 1970", Actual: pre.DeliverAt, Limit: last, Setting: "delay"}
		}
		return nil
	})
}

// eachFrame calls f for every frame in verified bytes.
func eachFrame(b []byte, f func(protocol.Frame) error) error {
	for len(b) > 0 {
		frame := protocol.Frame(b[:protocol.HeaderOf(b).FrameSize()])
		b = b[len(frame):]
		if err := f(frame); err != nil {
			return err
		}
	}
	return nil
}

// fire appends one batch of due messages to the stream, and reports whether more are due.
func (p *Partition) fire(now int64) (more bool, err error) {
	log, err := p.ready()
	if err != nil {
		return false, err
	}
	st, err := p.openState(log)
	if err != nil {
		return false, err
	}
	p.due = st.delays.Take(now, fireBatch, p.due[:0])
	built, sorting := st.built, st.delays.Sorting()
	p.unlockState()
	pace := &p.rt.scheduler.pace
	pace.Full = pace.Full || len(p.due) == fireBatch
	pace.Crowd = pace.Crowd || sorting
	if len(p.due) == 0 {
		return sorting, nil
	}
	records, left, err := p.readDue(log)
	boundary.Reached("fire-read")
	p.lockState()
	if st.built != built || st.broken != nil { // the rebuild made them all pending again
		p.unlockState()
		return true, err
	}
	for _, t := range p.due[len(p.due)-left:] {
		st.delays.Return(t.Index)
	}
	fired := p.due[:len(p.due)-left]
	if err == nil && len(fired) > 0 {
		err = p.appendFired(fired, records)
	}
	if err != nil {
		for _, t := range fired {
			st.delays.Return(t.Index)
		}
	}
	p.unlockStateAll()
	if err == nil {
		p.count(storage.Entry{Run: protocol.Run{Bytes: p.firing, Frames: uint32(len(fired)), Records: records}})
		p.WakeTail(false)
		p.rt.Counts.Fired.Add(uint64(len(fired)))
	}
	return err == nil, err
}

// readDue reads the frames of p.due into p.firing, except for the last left, which do not fit. It cancels and reports
// unreadable records.
func (p *Partition) readDue(log *storage.Log) (records uint64, left int, err error) {
	r := log.FrameReader()
	defer r.Close()
	p.firing = p.firing[:0]
	kept := p.due[:0]
	for i, t := range p.due {
		if len(p.firing) > fireBatchBytes {
			left = len(p.due) - i
			break
		}
		f, err := r.Read(t.Place())
		if err == nil {
			f, err = protocol.Scheduled(f)
		}
		if err != nil {
			if err := p.loseScheduled(log, t, err); err != nil {
				return 0, len(p.due) - i, err
			}
			continue
		}
		records += uint64(f.Header().RecordCount())
		p.firing = protocol.AppendFired(p.firing, f, t.Index)
		kept = append(kept, t)
	}
	p.due = append(kept, p.due[len(p.due)-left:]...)
	return records, left, nil
}

// loseScheduled cancels a ticket whose record is damaged or missing.
func (p *Partition) loseScheduled(log *storage.Log, t schedule.Ticket, why error) error {
	var corrupt *storage.CorruptError
	if !errors.As(why, &corrupt) && !errors.Is(why, storage.ErrNoFrame) && !errors.Is(why, protocol.BadFrame) && !errors.Is(why, protocol.BadChecksum) {
		return why
	}
	p.rt.Log.Error("a delayed message is lost: cannot read its record", "ticket", t.Index, "error", p.at(why))
	p.rt.Counts.ScheduleLost.Add(1)
	st, err := p.openState(log)
	if err != nil {
		return err
	}
	defer p.unlockState()
	r := protocol.CancelRecord{Index: t.Index}
	st.out = protocol.AppendControl(st.out, protocol.ControlCancel, nil, r.AppendTo(nil))
	if _, err := p.appendRecords(log, true); err != nil {
		return err
	}
	st.delays.Fired(t.Index)
	return nil
}

// appendFired appends p.firing. state.mu is held.
func (p *Partition) appendFired(fired []schedule.Ticket, records uint64) error {
	st := &p.state
	st.runs = append(st.runs[:0], storage.Entry{Run: protocol.Run{Bytes: p.firing, Frames: uint32(len(fired)), Records: records, Flags: protocol.FlagsMarked}})
	_, err := p.write(st.runs, reserveSpace, p.visibleWhenDurable.Load())
	base := st.runs[0].Base
	clear(st.runs)
	if err != nil {
		return p.at(err)
	}
	boundary.Reached("fire-appended")
	p.noteFired(fired, base)
	st.feed(p.firing)
	return nil
}

// CancelScheduled cancels a delayed batch and waits for the commit.
func (p *Partition) CancelScheduled(ctx context.Context, index uint64) (bool, error) {
	return p.reschedule(ctx, protocol.CancelRecord{Index: index})
}

// MoveScheduled changes when a delayed batch is due and waits for the commit.
func (p *Partition) MoveScheduled(ctx context.Context, index uint64, due int64) (bool, error) {
	now := p.rt.Now()
	if last := now + int64(protocol.MaxDelay); due > last || due < 0 {
		return false, &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: due in ns since 1970", Actual: uint64(due), Limit: uint64(last), Setting: "delay"}
	}
	return p.reschedule(ctx, protocol.CancelRecord{Index: index, Due: uint64(max(due, now))})
}

func (p *Partition) reschedule(ctx context.Context, r protocol.CancelRecord) (bool, error) {
	log, err := p.ready()
	if err != nil {
		return false, err
	}
	st, err := p.openStateForChange(log)
	if err != nil {
		return false, err
	}
	if !st.cancel(&r) {
		p.unlockState()
		return false, nil
	}
	st.out = protocol.AppendControl(st.out, protocol.ControlCancel, nil, r.AppendTo(nil))
	index, err := p.appendRecords(log, true)
	p.unlockState()
	if err != nil {
		return false, err
	}
	return true, p.WaitDurable(ctx, index)
}

// Scheduled summarizes the delayed batches and lists one page of them.
func (p *Partition) Scheduled(m *protocol.ScheduleList) (reply protocol.ScheduleListReply, err error) {
	log, err := p.ready()
	if err != nil {
		return reply, err
	}
	if unknown := m.Flags &^ protocol.ScheduleCountsOnly; unknown != 0 {
		return reply, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("undefined flags 0x%04x of SCHEDULE_LIST's arguments", unknown)}
	}
	limit := int(m.Limit)
	if limit == 0 || limit > protocol.MaxScheduleItems {
		limit = protocol.MaxScheduleItems
	}
	st, err := p.openState(log)
	if err != nil {
		return reply, err
	}
	h := st.delays.Histogram(p.rt.Now())
	reply = protocol.ScheduleListReply{Waiting: uint64(st.delays.Len()), Bytes: uint64(st.delays.Bytes()), Bars: h[:]}
	if next := st.delays.Next(); next != math.MaxInt64 {
		reply.Next = uint64(next)
	}
	var list []schedule.Ticket
	if m.Flags&protocol.ScheduleCountsOnly == 0 {
		list = st.delays.List(m.After, int64(min(m.Before, math.MaxInt64)), limit+1, nil)
	}
	p.unlockState()
	r := log.FrameReader()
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
	f, err := r.Read(t.Place())
	if err == nil {
		f, err = protocol.Scheduled(f)
	}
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
