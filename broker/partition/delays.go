package partition

import (
	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// delayHost is the delays.Host of a partition. Its delays.Locked is the state.
type delayHost struct{ p *Core }

func (h delayHost) Lock() delays.Locked                   { return h.p.lockState() }
func (h delayHost) OpenAvailable() (delays.Locked, error) { return h.p.openAvailable() }
func (h delayHost) OpenAvailableForChange() (delays.Locked, error) {
	return h.p.openAvailableForChange()
}
func (h delayHost) Relocation() delays.CarrierOwner { return &relocation{Core: h.p} }

func (st *state) Delays() *delays.Queue { return &st.delays }
func (st *state) IDs() *ids.Window      { return st.ids }

// Version counts the rebuilds of the state. Package delays compares it after reading without the lock, because a
// rebuild has put the tickets that it took back in the queue.
func (st *state) Version() int { return st.rebuilds }

// AppendCancels appends CANCEL records that the caller has already applied to the delays, and wakes the clients that
// wait for the cancelled jobs.
func (st *state) AppendCancels(key []byte, records ...protocol.CancelRecord) (uint64, error) {
	for i := range records {
		st.mentionTicket(records[i].Index)
		st.addRecord(protocol.ControlCancel, key, records[i].AppendTo(st.body[:0]))
	}
	return st.appendRecords(true)
}

// AppendReplacement appends a new SCHEDULE record for a delayed batch from which one message was cancelled. The batch
// keeps its ticket, and the record replaces the earlier one. It also indexes the record for status lookups, and returns
// its index.
func (st *state) AppendReplacement(ticket uint64, record []byte) (uint64, error) {
	index, err := st.appendCarried(record, 1, false)
	if err != nil {
		return 0, err
	}
	st.mentionTicket(ticket) // wakes those who wait for the job
	st.mentions.Store(index, index)
	return index, nil
}

// AppendIDMark records that one message of a delayed batch was cancelled, so that a producer that repeats the message's
// ID learns of the cancellation. It returns the index of the record, or 0 if the ID is not remembered for that ticket.
func (st *state) AppendIDMark(id []byte, ticket uint64) (uint64, error) {
	at, found := st.ids.Table.Lookup(id)
	if !found || at != idstate.Ticket|idstate.Position(ticket) {
		return 0, nil
	}
	mark := idstate.MarkOf(id, at)
	st.out = ids.AppendMark(st.out, mark)
	index, err := st.appendRecords(true)
	if err == nil {
		st.ids.AddMarks([]idstate.Mark{mark})
	}
	return index, err
}

// ApplyDue tells the queues about delayed messages that have become due and were just appended. It also notes their
// number in each queue's statistics, which tell them apart from direct publishes.
func (st *state) ApplyDue(run protocol.Run) {
	st.feed(run.Bytes)
	for _, q := range st.queues {
		q.meter.ComingDue += run.Records
	}
}

// relocation lets package delays copy the records of delayed messages to the end of the log, so that retention can
// remove their old segments. It implements delays.CarrierOwner.
type relocation struct {
	*Core
	viewed *state // during View
}

// View locks the partition's state and calls f with the delayed batches. It keeps the state in c.viewed meanwhile, so
// that f can call Append without locking again.
func (c *relocation) View(f func(*delaystate.Book) error) error {
	st, err := c.openState()
	if err != nil {
		return err
	}
	defer st.Unlock()
	c.viewed = st
	defer func() { c.viewed = nil }()
	return f(&st.delays.Book)
}

// Lose cancels a ticket whose record is damaged.
func (c *relocation) Lose(t delaystate.Ticket, why error) error { return c.delays.Lose(t, why) }

// Append appends copies of SCHEDULE records at the end of the log; see appendCarried. It may be called only from the
// function passed to View, whose lock it uses.
func (c *relocation) Append(records []byte, frames int, reserve bool) (uint64, error) {
	return c.viewed.appendCarried(records, frames, reserve)
}

// appendCarried appends new copies of the SCHEDULE records of waiting delayed messages, and returns the index of the
// last one. Each copy replaces the earlier record of its ticket, whose segment retention can then remove. The copies
// are counted, and indexed so that traces find them. With reserve the append may use the disk space that is kept from
// publishes.
func (st *state) appendCarried(records []byte, frames int, reserve bool) (uint64, error) {
	p := st.part
	st.runs = append(st.runs[:0], storage.Entry{Run: protocol.Run{Bytes: records, Frames: uint32(frames)}})
	kind := appender.Request
	if reserve {
		kind = appender.State
	}
	end, err := p.appender.Append(kind, true, st.runs...)
	clear(st.runs)
	if err != nil {
		return 0, err
	}
	boundary.Reached("carried-appended")
	st.saved.Dirty = true
	p.rt.Counts.Carried.Add(uint64(frames))
	p.rt.Counts.CarriedBytes.Add(uint64(len(records)))
	index := end.Index - uint64(frames)
	return end.Index, logread.EachFrame(records, func(f protocol.Frame) error {
		index++
		st.traces.NoteSchedule(protocol.TicketOf(f), index)
		return nil
	})
}
