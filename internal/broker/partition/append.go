package partition

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Append appends verified runs, all or none, and wakes readers.
func (p *Partition) Append(entries []storage.Entry, sync bool) (storage.End, error) {
	defer p.WakeTail(false)
	if p.needsChecks(flagsOf(entries)) || p.topic.Schema() != nil {
		for _, r := range p.AppendOnce(entries, sync, nil) {
			if r.Err != nil {
				return storage.End{}, r.Err
			}
		}
		return p.written(), nil
	}
	if err := p.destination(); err != nil {
		return storage.End{}, err
	}
	return p.appendRuns(entries, sync)
}

// Receipt is the result of appending one run.
type Receipt struct {
	Index uint64 // the run is durable once the log is durable up to this index
	Parts []Part // nil = the whole run was appended, starting at its entry's Base
	Err   error  // why nothing of the run was appended
}

// AppendOnce appends verified runs in one write, skipping duplicate batches, and adds a receipt for each run.
func (p *Partition) AppendOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return p.appendAll(entries, sync, atOnce, receipts)
}

// StageOnce is AppendOnce that may leave the write to WriteStaged.
func (p *Partition) StageOnce(entries []storage.Entry, sync bool, receipts []Receipt) []Receipt {
	return p.appendAll(entries, sync, staged, receipts)
}

// WriteStaged returns nil when the kernel has everything that was appended before the call.
func (p *Partition) WriteStaged() error {
	if p.log == nil {
		return nil
	}
	if err := p.log.WriteStaged(); err != nil {
		return p.at(err)
	}
	return nil
}

func (p *Partition) appendAll(entries []storage.Entry, sync bool, w when, receipts []Receipt) []Receipt {
	if s := p.topic.Schema(); s != nil {
		return p.appendValidated(s, entries, sync, w, receipts)
	}
	return p.appendValid(entries, sync, w, receipts)
}

// appendValid is appendAll for runs that violate no schema.
func (p *Partition) appendValid(entries []storage.Entry, sync bool, w when, receipts []Receipt) []Receipt {
	flags := flagsOf(entries)
	if !p.needsChecks(flags) {
		end, err := storage.End{}, p.destination()
		if err == nil {
			end, err = p.appendRunsAs(entries, sync, w)
		}
		for range entries {
			receipts = append(receipts, Receipt{Index: end.Index, Err: err})
		}
		return receipts
	}
	for len(entries) > 0 {
		done, n := len(receipts), 0
		for n < len(entries) && !hasIDs(&entries[n].Run) {
			n++
		}
		if n == 0 {
			receipts = append(receipts, p.appendWithIDs(&entries[0], nil, false, sync, w))
		} else {
			receipts = p.appendOnce(entries[:n], nil, flags, sync, w, receipts)
		}
		entries = entries[len(receipts)-done:]
	}
	return receipts
}

// needsChecks reports whether runs with these flags must go through appendOnce.
func (p *Partition) needsChecks(flags uint8) bool {
	return flags&(protocol.FlagProducer|protocol.FlagTicket) != 0 || p.capped()
}

// flagsOf is the union of the runs' prelude flags.
func flagsOf(entries []storage.Entry) (flags uint8) {
	for i := range entries {
		flags |= entries[i].Run.Flags
	}
	return flags
}

// appendOnce is AppendOnce for as many runs as fit in one append, at least one. If v is not nil, there is only
// the run that has these violations.
func (p *Partition) appendOnce(entries []storage.Entry, v *violations, flags uint8, sync bool, w when, receipts []Receipt) []Receipt {
	log, err := p.ready()
	if err != nil {
		return append(receipts, Receipt{Err: err})
	}
	capped := p.capped()
	exempt := capped && p.exemptFromBacklog(&entries[0].Run)
	marked := flags&protocol.FlagsMarked != 0 || capped || p.state.hasDeadSteps.Load()
	if marked {
		p.lockState()
	}
	var full error
	if exempt {
		entries = entries[:1]
	} else if capped {
		entries, full = p.admit(entries)
	}
	d, first := &p.producers, len(receipts)
	d.mu.Lock()
	receipts = d.takeAll(entries, receipts, uint64(p.rt.Now()))
	refusal := v.refusesTaken(&receipts[first])
	if refusal == nil {
		refusal = p.refuseTaken(full)
	}
	end, err := p.written(), refusal
	if err == nil {
		end, err = p.appendTaken(marked, sync, w)
	}
	if err == nil {
		d.commit()
	} else {
		d.table.TakeBack()
	}
	d.answer(entries, receipts[first:], end.Index, err)
	wrote := err == nil && len(d.runs) > 0
	p.countProducers(receipts[first:], d.done())
	d.mu.Unlock()
	if marked {
		p.unlockState()
	}
	switch {
	case err != nil && refusal == nil:
		p.appendFailed(err)
		p.refuseTransactionsForSpace(entries, receipts[first:])
	case wrote:
		p.appendWorked()
	}
	if !wrote && w == atOnce { // the first copy of a duplicate may only be staged
		if err := p.WriteStaged(); err != nil {
			for i := first; i < len(receipts); i++ {
				receipts[i] = Receipt{Err: err}
			}
		}
	}
	if sync && !wrote && log.Durable().Index < log.Written().Index { // duplicates must become durable too
		log.RequestSync()
	}
	return receipts
}

// appendTaken appends the runs that the producer table accepted. producers.mu is held, and state.mu if a frame is
// marked.
func (p *Partition) appendTaken(marked, sync bool, w when) (storage.End, error) {
	d := &p.producers
	if len(d.runs) == 0 {
		return p.written(), nil
	}
	if err := p.destination(); err != nil {
		return p.written(), err
	}
	d.expectRuns(p.log)
	end, err := p.timedAppend(d.runs, sync, w)
	if err != nil {
		return p.written(), p.at(err)
	}
	d.enterRuns()
	for i := 0; marked && i < len(d.runs); i++ {
		p.state.feed(d.runs[i].Run.Bytes)
	}
	p.count(d.runs...)
	return end, nil
}

// countProducers counts duplicates, sequence refusals and forgotten producers.
func (p *Partition) countProducers(receipts []Receipt, forgotten int) {
	c := &p.rt.Counts
	if forgotten > 0 {
		c.ProducersForgotten.Add(uint64(forgotten))
	}
	for i := range receipts {
		p.intake.addDuplicates(receipts[i].Parts)
		for j := range receipts[i].Parts {
			if receipts[i].Parts[j].Duplicate {
				c.Duplicates.Add(1)
			}
		}
		if err := receipts[i].Err; err != nil && (errors.Is(err, protocol.OutOfSequence) || errors.Is(err, protocol.Fenced)) {
			c.SequenceRefusals.Add(1)
		}
	}
}

// destination refuses messages if the topic requires a subscription and has none.
func (p *Partition) destination() error {
	if p.topic.Settings().Destination && !p.topic.HasSubscriptions() {
		return p.at(&protocol.Error{Code: protocol.NoDestination, Detail: "topic " + p.topic.Name() + " has no queue", Setting: "destination"})
	}
	return nil
}

// appendRuns appends runs without checking producers, destination or schema, and wakes no reader.
func (p *Partition) appendRuns(entries []storage.Entry, sync bool) (storage.End, error) {
	return p.appendRunsAs(entries, sync, atOnce)
}

func (p *Partition) appendRunsAs(entries []storage.Entry, sync bool, w when) (storage.End, error) {
	_, err := p.ready()
	if err != nil {
		return storage.End{}, err
	}
	var end storage.End
	if flagsOf(entries)&protocol.FlagsMarked == 0 {
		end, err = p.timedAppend(entries, sync, w)
	} else { // the queues must see marked frames before they can be leased
		st := p.lockState()
		if end, err = p.timedAppend(entries, sync, w); err == nil {
			for i := range entries {
				st.feed(entries[i].Run.Bytes)
			}
		}
		p.unlockState()
	}
	if err != nil {
		err = p.at(err)
		p.appendFailed(err)
		return storage.End{}, err
	}
	p.count(entries...)
	p.appendWorked()
	return end, nil
}

// appendFailed counts a failed append, and logs when the disk becomes full or starts failing.
func (p *Partition) appendFailed(err error) {
	rt := p.rt
	rt.Counts.AppendErrors.Add(1)
	if vfs.NoSpace(err) {
		rt.refusedAt.Store(rt.Clock.Steady())
	} else if errors.Is(err, storage.ErrRefused) {
		now, quiet := rt.Clock.Steady(), rt.diskErrorQuiet.Load()
		rt.diskErrorUntil.Store(now + int64(refusalMemory))
		if now >= quiet && rt.diskErrorQuiet.CompareAndSwap(quiet, now+int64(refusalMemory)) {
			rt.Log.Error("append failed", "error", err)
		}
	}
	if errors.Is(err, storage.ErrNoSpace) && rt.noSpace.CompareAndSwap(false, true) {
		partitions, bytes := rt.Held()
		rt.Log.Warn("append refused", "error", err, "retention_held_partitions", partitions, "retention_held_bytes", bytes)
	}
}

// appendWorked logs when a full disk accepts appends again.
func (p *Partition) appendWorked() {
	rt := p.rt
	if rt.noSpace.Load() && rt.noSpace.CompareAndSwap(true, false) {
		rt.Log.Info("appends succeed again", "topic", p.topic.Name(), "partition", p.number)
	}
}

// WakeTail wakes readers if records are visible when written.
func (p *Partition) WakeTail(serve bool) {
	if visible := !p.visibleWhenDurable.Load(); visible && serve {
		p.tail.Serve()
	} else if visible {
		p.tail.Wake(^uint64(0))
	}
}

// count adds appended messages to the counters.
func (p *Partition) count(entries ...storage.Entry) {
	var size, frames, records uint64
	for i := range entries {
		r := &entries[i].Run
		size += uint64(len(r.Bytes))
		frames += uint64(r.Frames)
		records += r.Records
	}
	c := &p.rt.Counts
	p.grew(size)
	p.flow.Records.Add(records)
	p.flow.Bytes.Add(size)
	p.flow.Batches.Add(frames)
	c.Appends.Add(1)
	c.Bytes.Add(size)
	c.Frames.Add(frames)
	c.Records.Add(records)
}

// timedOneOf is the sampling interval for timing appends and acks. Reading the clock twice costs a fifteenth of
// appending one small message.
const timedOneOf = 8

// timedAppend appends messages and samples how long that takes.
func (p *Partition) timedAppend(entries []storage.Entry, sync bool, w when) (storage.End, error) {
	m := p.rt.Meters
	if m == nil || p.rt.Counts.Appends.Load()%timedOneOf != 0 {
		return p.writeMessages(entries, sync, w)
	}
	began := p.rt.Now()
	end, err := p.writeMessages(entries, sync, w)
	m.Append.Observe(p.rt.Now() - began)
	for i := range entries {
		m.Appended(&entries[i].Run)
	}
	return end, err
}
