package broker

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
	// fireBatch bounds what one step of firing appends: batches, and bytes.
	fireBatch      = 256
	fireBatchBytes = 1 << 20
)

// Schedule appends the frames of a run, each of which says when it is due, as SCHEDULE records, as
// ScheduleOnce does. ticket is the index of the first; the others have those behind it.
func (p *Partition) Schedule(run protocol.Run, sync bool) (ticket uint64, end storage.End, err error) {
	e := storage.Entry{Run: run}
	r := p.ScheduleOnce(&e, sync)
	if r.Err != nil {
		return 0, end, r.Err
	}
	return e.Base, p.log.Written(), nil
}

// ScheduleOnce appends the frames of a run, each of which says when it is due, as SCHEDULE records,
// but for the batches of idempotent producers that were appended before: all others of them or none.
// The entry's Base is the ticket of the first one, the index of its record; the others have those
// behind it.
//
// Durability: as Append's. Bounds: maxScheduled batches wait in a partition, none for longer than
// protocol.MaxDelay. Errors in the receipt: protocol.BadRequest, TooLarge, Quota, NoDestination; those
// of AppendOnce.
func (p *Partition) ScheduleOnce(e *storage.Entry, sync bool) Receipt {
	log, err := p.ready()
	if err == nil {
		err = p.checkDelays(e.Run)
	}
	if err != nil {
		return Receipt{Err: err}
	}
	v, err := p.openViews(log)
	if err != nil {
		return Receipt{Err: err}
	}
	d := &p.producers
	d.mu.Lock()
	r := [1]Receipt{d.takeDelayed(&e.Run, uint64(p.topic.broker.options.Now()))}
	end, err := p.scheduleTaken(log, sync)
	if err == nil {
		d.commit()
	} else {
		d.table.TakeBack()
	}
	entries := [1]storage.Entry{*e}
	d.answer(entries[:], r[:], end.Index, err)
	e.Base = entries[0].Base
	wrote := err == nil && len(d.runs) > 0
	v.saved.dirty = v.saved.dirty || wrote
	p.countProducers(r[:], d.done())
	d.mu.Unlock()
	p.unlockViews()
	if sync && !wrote && log.Durable().Index < log.Written().Index { // for what was there already
		log.RequestSync()
	}
	return r[0]
}

// scheduleTaken schedules what the producers' table has taken; the locks of the views and of the
// table are held. Its runs are SCHEDULE records then, and their bases tickets.
func (p *Partition) scheduleTaken(log *storage.Log, sync bool) (end storage.End, err error) {
	runs := p.producers.runs
	if len(runs) == 0 {
		return log.Written(), nil
	}
	if err := p.destination(); err != nil {
		return log.Written(), err
	}
	records, frames, size, err := p.toRecords(runs)
	if err != nil {
		return log.Written(), err
	}
	// Append, and not AppendMixed: what clients send may not use the reserve.
	end, err = log.Append(runs, sync)
	if err != nil {
		p.topic.broker.counts.appendErrors.Add(1)
		return log.Written(), p.at(err)
	}
	boundary.Reached("schedule-appended")
	index := end.Index - uint64(frames) + 1
	for i := range runs {
		runs[i].Base = index
		index += uint64(runs[i].Run.Frames)
	}
	p.topic.broker.counts.scheduled.Add(uint64(frames))
	p.topic.broker.counts.bytes.Add(size)
	p.appendedBytes.Add(size)
	p.flow.Bytes.Add(size)
	index = runs[0].Base
	return end, eachFrame(records, func(f protocol.Frame) error {
		p.views.book.Add(schedule.Ticket{Index: index, Due: int64(f.Prelude().DeliverAt), Size: uint32(len(f))})
		index++
		return nil
	})
}

// toRecords makes the message frames of runs SCHEDULE records, which lie in records; size is that of
// the messages.
func (p *Partition) toRecords(runs []storage.Entry) (records []byte, frames uint32, size uint64, err error) {
	for i := range runs {
		frames += runs[i].Run.Frames
		size += uint64(len(runs[i].Run.Bytes))
	}
	if n := p.views.book.Len() + int(frames); n > maxScheduled {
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

// checkDelays refuses frames that do not say when they are due, or say a time too far away.
func (p *Partition) checkDelays(run protocol.Run) error {
	last := uint64(p.topic.broker.Now()) + uint64(protocol.MaxDelay)
	return eachFrame(run.Bytes, func(f protocol.Frame) error {
		switch pre := f.Prelude(); {
		case pre.Flags&protocol.FlagDeliverAt == 0:
			return &protocol.Error{Code: protocol.BadRequest, Detail: "a run mixes delayed messages with others; send them in runs of their own"}
		case pre.DeliverAt > last:
			return &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: deliverAt in ns since 1970", Actual: pre.DeliverAt, Limit: last, Setting: "delay"}
		}
		return nil
	})
}

// eachFrame calls f for every frame of checked bytes.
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

// fire appends due messages to the stream, one batch of them; more tells that others are due.
func (p *Partition) fire(now int64) (more bool, err error) {
	log, err := p.ready()
	if err != nil {
		return false, err
	}
	v, err := p.openViews(log)
	if err != nil {
		return false, err
	}
	p.due = v.book.Take(now, fireBatch, p.due[:0])
	built, sorting := v.built, v.book.Sorting()
	p.unlockViews()
	pace := &p.topic.broker.agenda.pace
	pace.Full = pace.Full || len(p.due) == fireBatch
	pace.Crowd = pace.Crowd || sorting
	if len(p.due) == 0 {
		return sorting, nil
	}
	records, left, err := p.readDue(log)
	boundary.Reached("fire-read")
	p.lockViews()
	if v.built != built || v.broken != nil { // all of them wait again
		p.unlockViews()
		return true, err
	}
	for _, t := range p.due[len(p.due)-left:] {
		v.book.Return(t.Index)
	}
	fired := p.due[:len(p.due)-left]
	if err == nil && len(fired) > 0 {
		err = p.appendFired(log, fired, records)
	}
	if err != nil {
		for _, t := range fired {
			v.book.Return(t.Index)
		}
	}
	p.unlockAllViews()
	if err == nil {
		p.count(storage.Entry{Run: protocol.Run{Bytes: p.firing, Frames: uint32(len(fired)), Records: records}})
		p.WakeTail(false)
		p.topic.broker.counts.fired.Add(uint64(len(fired)))
	}
	return err == nil, err
}

// readDue makes the frames of p.due, in their order, into p.firing; left of them are for the next
// batch. A record that cannot be read any more is called off, and its loss reported.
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

// loseScheduled takes a ticket out whose record is damaged or gone.
func (p *Partition) loseScheduled(log *storage.Log, t schedule.Ticket, why error) error {
	var corrupt *storage.CorruptError
	if !errors.As(why, &corrupt) && !errors.Is(why, storage.ErrNoFrame) && !errors.Is(why, protocol.BadFrame) && !errors.Is(why, protocol.BadChecksum) {
		return why
	}
	p.topic.broker.log.Error("a delayed message is lost: its record cannot be read", "ticket", t.Index, "error", p.at(why))
	p.topic.broker.counts.scheduleLost.Add(1)
	v, err := p.openViews(log)
	if err != nil {
		return err
	}
	defer p.unlockViews()
	r := protocol.CancelRecord{Index: t.Index}
	v.out = protocol.AppendControl(v.out, protocol.ControlCancel, nil, r.AppendTo(nil))
	if _, err := p.put(log, true); err != nil {
		return err
	}
	v.book.Fired(t.Index)
	return nil
}

// appendFired appends p.firing; the views' lock is held.
func (p *Partition) appendFired(log *storage.Log, fired []schedule.Ticket, records uint64) error {
	v := &p.views
	v.runs = append(v.runs[:0], storage.Entry{Run: protocol.Run{Bytes: p.firing, Frames: uint32(len(fired)), Records: records, Flags: protocol.FlagsMarked}})
	_, err := log.AppendMixed(v.runs, p.hidden.Load())
	base := v.runs[0].Base
	clear(v.runs)
	if err != nil {
		return p.at(err)
	}
	boundary.Reached("fire-appended")
	p.noteFired(fired, base)
	v.feed(p.firing)
	return nil
}

// CancelScheduled calls a delayed batch off. True means that it never fires; false that it has
// fired, is firing now, was called off before or never was.
//
// Durability: durable when it returns true. Errors: those of the log; the batch is as it was then.
func (p *Partition) CancelScheduled(ctx context.Context, index uint64) (bool, error) {
	return p.reschedule(ctx, protocol.CancelRecord{Index: index})
}

// MoveScheduled makes a delayed batch due at another time, in ns since 1970; 0 or a time that has
// passed is now. It is false when the batch does not wait any more.
//
// Durability: durable when it returns true. Errors: protocol.TooLarge over protocol.MaxDelay,
// those of the log.
func (p *Partition) MoveScheduled(ctx context.Context, index uint64, due int64) (bool, error) {
	now := p.topic.broker.Now()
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
	v, err := p.decideViews(log)
	if err != nil {
		return false, err
	}
	if !v.cancel(&r) {
		p.unlockViews()
		return false, nil
	}
	v.out = protocol.AppendControl(v.out, protocol.ControlCancel, nil, r.AppendTo(nil))
	index, err := p.put(log, true)
	p.unlockViews()
	if err != nil {
		return false, err
	}
	return true, p.waitDurable(ctx, index)
}

// Scheduled tells what is delayed, and one page of it.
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
	v, err := p.openViews(log)
	if err != nil {
		return reply, err
	}
	h := v.book.Histogram(p.topic.broker.Now())
	reply = protocol.ScheduleListReply{Waiting: uint64(v.book.Len()), Bytes: uint64(v.book.Bytes()), Bars: h[:]}
	if next := v.book.Next(); next != math.MaxInt64 {
		reply.Next = uint64(next)
	}
	var list []schedule.Ticket
	if m.Flags&protocol.ScheduleCountsOnly == 0 {
		list = v.book.List(m.After, int64(min(m.Before, math.MaxInt64)), limit+1, nil)
	}
	p.unlockViews()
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

// scheduleItem reads what a ticket holds; of a record that cannot be read only the ticket is told.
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
