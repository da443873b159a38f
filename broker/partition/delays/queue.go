package delays

import (
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// maxScheduled bounds the delayed batches of a partition, and so the time for which a checkpoint holds its lock.
	maxScheduled = 2_000_000
	// fireBatch and fireBatchBytes bound what one step of firing appends.
	fireBatch      = 256
	fireBatchBytes = 1 << 20
)

// Queue is the delayed batches of a partition that have not fired. Their messages are only in the log.
type Queue struct {
	delaystate.Book
	saved   savedDelays
	records []byte // scratch: SCHEDULE records

	bars         delaystate.Histogram
	first        int64 // the earliest due time
	summarizedAt int64 // when bars and first were computed for a long queue
}

// Reset empties the queue before it is restored. Taking no tickets at now sets the clock of the timing wheel that
// orders them.
func (d *Queue) Reset(now int64) {
	d.Book, d.saved = delaystate.Book{}, savedDelays{}
	d.Take(now, 0, nil)
}

// ApplySchedule enters the delayed batch of a SCHEDULE record that is replayed or received. If the record's index is
// not its ticket, it is a later copy of the original record, and the ticket then points to the copy.
func (d *Queue) ApplySchedule(f protocol.Frame) {
	t := delaystate.Ticket{Index: protocol.TicketOf(f), Due: int64(min(f.Prelude().DeliverAt, math.MaxInt64)), Size: uint32(len(f))}
	if f.Index() != t.Index {
		t.Carried = f.Index()
	}
	d.Add(t)
}

// ApplyCancel applies a CANCEL record, which cancels a delayed batch or, if it has a due time, moves the batch to that
// time. It reports whether the ticket was still waiting.
func (d *Queue) ApplyCancel(r *protocol.CancelRecord) bool {
	if r.Due == 0 {
		return d.Cancel(r.Index)
	}
	return d.Move(r.Index, int64(min(r.Due, math.MaxInt64)))
}

// CheckRoom refuses more batches than fit in the partition or in the memory budget.
func (d *Queue) CheckRoom(batches uint32, memory *budget.Account) error {
	if n := d.Len() + int(batches); n > maxScheduled {
		return &protocol.Error{Code: protocol.Quota, Detail: "delayed batches that wait in the partition", Actual: uint64(n), Limit: maxScheduled,
			Setting: "delayed_batches",
			Hint:    "nothing was stored; no setting raises this limit: add partitions to the topic, or cancel delayed messages"}
	}
	return memory.Admit(budget.Delays, int64(batches)*delaystate.TicketMemory)
}

// CheckOutput checks that there is room for the delayed messages of a transaction, like CheckRoom. If the transaction
// ends jobs, a full memory budget does not refuse it, because ending jobs may be the only way to free that memory. The
// exception is a budget that delayed messages themselves overdraw, since time frees those.
func (d *Queue) CheckOutput(batches uint32, memory *budget.Account, endsJobs bool) error {
	fitsPartition := d.Len()+int(batches) <= maxScheduled
	if endsJobs && fitsPartition && !memory.Overdrawn(budget.Delays) {
		return nil
	}
	return d.CheckRoom(batches, memory)
}

// toRecords wraps each frame of runs in a SCHEDULE record, and makes the runs point to those. The records are valid
// until the next call.
func (d *Queue) toRecords(runs []storage.Entry) (records []byte, err error) {
	records = d.records[:0]
	ends := make([]int, 0, 8)
	for i := range runs {
		err := logread.EachFrame(runs[i].Run.Bytes, func(f protocol.Frame) error {
			records, err = protocol.AppendSchedule(records, f)
			return err
		})
		if err != nil {
			return nil, err
		}
		ends = append(ends, len(records))
	}
	from := 0
	for i, end := range ends {
		r := &runs[i].Run
		r.Bytes, r.Records = records[from:end:end], 0
		from = end
	}
	if cap(records) <= 2*fireBatchBytes { // reuse the buffer unless it has grown unusually large
		d.records = records[:0]
	}
	return records, nil
}

// list summarizes the queue and returns up to limit of the tickets that m selects.
func (d *Queue) list(m *protocol.ScheduleList, now int64, limit int) (reply protocol.ScheduleListReply, list []delaystate.Ticket) {
	h, next := d.summary(now)
	reply = protocol.ScheduleListReply{Waiting: uint64(d.Len()), Bytes: uint64(d.Bytes()), Bars: h[:]}
	if next != math.MaxInt64 {
		reply.Next = uint64(next)
	}
	if m.Flags&protocol.ScheduleCountsOnly == 0 {
		list = d.List(m.After, int64(min(m.Before, math.MaxInt64)), limit, nil)
	}
	return reply, list
}

// longDelayQueue is the length from which a summary is reused for a second. Computing a summary visits every ticket,
// and each page of a listing includes one.
const longDelayQueue = 10_000

// summary returns how many batches are due in each period, and the exact earliest due time, of which Next gives only a
// lower bound. Computing them visits every ticket, so a long queue reuses the result for a second.
func (d *Queue) summary(now int64) (delaystate.Histogram, int64) {
	if d.Len() < longDelayQueue {
		return d.Summary(now)
	}
	if time.Duration(now-d.summarizedAt).Abs() >= time.Second {
		d.bars, d.first = d.Summary(now)
		d.summarizedAt = now
	}
	return d.bars, max(d.first, d.Next()) // the first one may have fired since
}

// Earliest returns a time before which no batch is due, which can be hours early. It takes constant time, because
// every diagnosis of every queue asks for it.
func (d *Queue) Earliest(now int64) int64 {
	next := d.Next()
	if next == math.MaxInt64 { // all are firing
		return now
	}
	return max(next, now)
}

// ReleaseMemory frees what a peak of activity has left behind, except for a scratch buffer of up to kept bytes.
func (d *Queue) ReleaseMemory(kept int) {
	d.Shrink()
	if cap(d.records) > kept {
		d.records = nil
	}
}

// Schedule stores runs of delayed messages: it appends each frame as a SCHEDULE record, and adds a ticket for it. A
// ticket is the index of its record, so the tickets are counted back from the end of the append. Each run's Base is set
// to its first ticket.
func (d *Queue) Schedule(to *appender.Appender, runs []storage.Entry, sync bool) (end storage.End, err error) {
	records, err := d.toRecords(runs)
	if err != nil {
		return end, err
	}
	end, err = to.Append(appender.Delayed, sync, runs...)
	if err != nil {
		return end, err
	}
	boundary.Reached("schedule-appended")
	ticket := end.Index + 1
	for i := range slices.Backward(runs) {
		ticket -= uint64(runs[i].Run.Frames)
		runs[i].Base = ticket
	}
	return end, logread.EachFrame(records, func(f protocol.Frame) error {
		d.Add(delaystate.Ticket{Index: ticket, Due: int64(f.Prelude().DeliverAt), Size: uint32(len(f))})
		ticket++
		return nil
	})
}

// Check refuses frames without a due time or with one beyond protocol.MaxDelay, and those that claim to be cancelled.
func Check(run protocol.Run, now int64) error {
	last := uint64(now) + uint64(protocol.MaxDelay)
	return logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		switch pre := f.Prelude(); {
		case pre.Flags&protocol.FlagDeliverAt == 0:
			return &protocol.Error{Code: protocol.BadRequest, Detail: "a run mixes delayed and immediate messages; send them in separate runs"}
		case pre.DeliverAt > last:
			return &protocol.Error{Code: protocol.TooLarge, Detail: "delay of a message: deliverAt in ns since 1970", Actual: pre.DeliverAt, Limit: last, Setting: "delay"}
		}
		return jobwire.CheckNotCancelled(f)
	})
}
