package partition

import (
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file has the entry points of publishing. publish.go has its stages.

// Receipt is the result of appending one run.
type Receipt = producers.Receipt

// Append appends runs (sets of message frames) that the caller has verified, and wakes readers. With sync the flush
// starts at once. Runs that need no check for duplicates, schema or backlog take a shortcut, and are appended all or
// none. Otherwise it returns the error of the first run that was refused.
func (p *Core) Append(entries []storage.Entry, sync bool) (storage.End, error) {
	defer p.partLog.WakeTail(false) // wakes the readers, without serving one on this goroutine
	b := publication{part: p, sync: sync}
	if b.isPlain(entries) && !p.HasSchema() && !p.schema.RequiresMatch() {
		return b.storePlain(entries)
	}
	for _, r := range b.publish(entries, nil) {
		if r.Err != nil {
			return storage.End{}, r.Err
		}
	}
	return p.partLog.Written(), nil
}

// AppendOnce appends verified runs in one write, skipping duplicate batches, and adds a receipt for each run.
func (p *Core) AppendOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return publication{part: p, sync: sync}.publish(entries, receipts)
}

// StageOnce is AppendOnce that may leave the frames in the log's write buffer, so that several publishes share one
// system call. The caller must call WriteStaged before it acknowledges them.
func (p *Core) StageOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return publication{part: p, sync: sync, staged: true}.publish(entries, receipts)
}

// ScheduleOnce stores a run of delayed messages, skipping duplicates. Each frame is wrapped in a SCHEDULE record, which
// readers do not see, and is published when it is due. The index of that record is the frame's ticket, and e.Base is
// set to the first ticket.
func (p *Core) ScheduleOnce(e *storage.Entry, sync bool) Receipt {
	return publication{part: p, sync: sync}.schedule(e)
}

// schedule is publish for a run of delayed messages.
func (b publication) schedule(e *storage.Entry) Receipt {
	b.kind, b.violations = appender.Delayed, b.part.schema.CheckPublished(e.Run.Bytes)
	entries := [1]storage.Entry{*e}
	receipts := b.store(entries[:], make([]Receipt, 0, 1))
	e.Base = entries[0].Base
	return receipts[0]
}

// Schedule is ScheduleOnce with the receipt unpacked.
func (p *Core) Schedule(run protocol.Run, sync bool) (ticket uint64, end storage.End, err error) {
	e := storage.Entry{Run: run}
	r := p.ScheduleOnce(&e, sync)
	if r.Err != nil {
		return 0, end, r.Err
	}
	return e.Base, p.partLog.Written(), nil
}

// WriteStaged writes the frames that StageOnce has left in the log's buffer. When it returns nil, the kernel has
// everything that was appended before the call, so those publishes may be acknowledged as written.
func (p *Core) WriteStaged() error {
	if p.log == nil {
		return nil
	}
	if err := p.log.WriteStaged(); err != nil {
		return p.partLog.At(err)
	}
	return nil
}

// flagsOf returns the union of the runs' flags, so that one test shows whether any message needs special handling, such
// as for a priority or a sequence number.
func flagsOf(entries []storage.Entry) (flags uint8) {
	for i := range entries {
		flags |= entries[i].Run.Flags
	}
	return flags
}

// HasSchema reports whether the partition's topic has a schema.
func (p *Core) HasSchema() bool { return p.topic.Schema() != nil }
