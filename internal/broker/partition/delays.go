package partition

import (
	"math"
	"time"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// maxScheduled bounds the delayed batches of a partition, and so the time for which a checkpoint holds its lock.
	maxScheduled = 2_000_000
	// fireBatch and fireBatchBytes bound what one step of firing appends.
	fireBatch      = 256
	fireBatchBytes = 1 << 20
)

// delayQueue is the delayed batches of a partition that have not fired. Their messages are only in the log.
//
// Ownership: guarded by state.mu.
type delayQueue struct {
	schedule.Book
	saved   savedDelays
	records []byte // scratch: SCHEDULE records

	bars         schedule.Histogram
	first        int64 // the earliest due time
	summarizedAt int64 // when bars and first were computed for a long queue
}

// reset empties the queue and sets the time of its timing wheel.
func (d *delayQueue) reset(now int64) {
	d.Book, d.saved = schedule.Book{}, savedDelays{}
	d.Take(now, 0, nil)
}

// add applies a SCHEDULE record of the log.
func (d *delayQueue) add(f protocol.Frame) {
	t := schedule.Ticket{Index: protocol.TicketOf(f), Due: int64(min(f.Prelude().DeliverAt, math.MaxInt64)), Size: uint32(len(f))}
	if f.Index() != t.Index {
		t.Carried = f.Index()
	}
	d.Add(t)
}

// cancel applies a CANCEL record and reports whether its ticket was waiting.
func (d *delayQueue) cancel(r *protocol.CancelRecord) bool {
	if r.Due == 0 {
		return d.Cancel(r.Index)
	}
	return d.Move(r.Index, int64(min(r.Due, math.MaxInt64)))
}

// checkRoom refuses more batches than fit in the partition or in the memory budget.
func (d *delayQueue) checkRoom(batches uint32, memory *budget.Account) error {
	if n := d.Len() + int(batches); n > maxScheduled {
		return &protocol.Error{Code: protocol.Quota, Detail: "delayed batches that wait in the partition", Actual: uint64(n), Limit: maxScheduled,
			Setting: "delayed_batches",
			Hint:    "nothing was stored; no setting raises this limit: add partitions to the topic, or cancel delayed messages"}
	}
	return memory.Admit(budget.Delays, int64(batches)*schedule.TicketMemory)
}

// checkShare is checkRoom for the messages of a transaction. The budget may be full of state that only the end of jobs
// frees, so their successors are refused only if delayed messages overdraw it. Time frees those.
func (d *delayQueue) checkShare(batches uint32, memory *budget.Account, source ShareSource) error {
	fitsPartition := d.Len()+int(batches) <= maxScheduled
	if source.Consumes && fitsPartition && !memory.Overdrawn(budget.Delays) {
		return nil
	}
	return d.checkRoom(batches, memory)
}

// toRecords replaces the frames of runs with SCHEDULE records, which are valid until the next call.
func (d *delayQueue) toRecords(runs []storage.Entry) (records []byte, err error) {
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
	if cap(records) <= 2*fireBatchBytes {
		d.records = records[:0]
	}
	return records, nil
}

// list summarizes the queue and returns up to limit of the tickets that m selects.
func (d *delayQueue) list(m *protocol.ScheduleList, now int64, limit int) (reply protocol.ScheduleListReply, list []schedule.Ticket) {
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

// longDelayQueue is the length from which a summary is reused for a second. Computing it reads every message, and
// each page of a list has one.
const longDelayQueue = 10_000

// summary returns the histogram and the earliest due time. Next is only a lower bound of that, and can be hours early.
func (d *delayQueue) summary(now int64) (schedule.Histogram, int64) {
	if d.Len() < longDelayQueue {
		return d.Summary(now)
	}
	if time.Duration(now-d.summarizedAt).Abs() >= time.Second {
		d.bars, d.first = d.Summary(now)
		d.summarizedAt = now
	}
	return d.bars, max(d.first, d.Next()) // the first one may have fired since
}

// earliest returns a time before which no batch is due, which can be hours early. It takes constant time, because
// every diagnosis of every queue asks for it.
func (d *delayQueue) earliest(now int64) int64 {
	next := d.Next()
	if next == math.MaxInt64 { // all are firing
		return now
	}
	return max(next, now)
}

// dueBatches is the delayed batches that one step of the scheduler fires.
//
// Ownership: guarded by timer.turn.
type dueBatches struct {
	tickets []schedule.Ticket
	run     protocol.Run // their frames
}

// read fills run from the records of the tickets, except for the last left, which do not fit. It passes tickets with
// unreadable records to lose, and drops them.
func (d *dueBatches) read(log *storage.Log, lose func(schedule.Ticket, error) error) (left int, err error) {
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
