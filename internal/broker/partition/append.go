package partition

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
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
		return p.served.Written(), nil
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
		return p.served.At(err)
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
	log, err := p.served.Ready()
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
	end, err := p.served.Written(), refusal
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
	if err != nil && refusal == nil {
		p.refuseTransactionsForSpace(entries, receipts[first:])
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
		return p.served.Written(), nil
	}
	if err := p.destination(); err != nil {
		return p.served.Written(), err
	}
	d.expectRuns(p.log)
	end, err := p.writeMessages(d.runs, sync, w)
	if err != nil {
		return p.served.Written(), p.served.At(err)
	}
	d.enterRuns()
	for i := 0; marked && i < len(d.runs); i++ {
		p.state.feed(d.runs[i].Run.Bytes)
	}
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
		return p.served.At(&protocol.Error{Code: protocol.NoDestination, Detail: "topic " + p.topic.Name() + " has no queue", Setting: "destination"})
	}
	return nil
}

// appendRuns appends runs without checking producers, destination or schema, and wakes no reader.
func (p *Partition) appendRuns(entries []storage.Entry, sync bool) (storage.End, error) {
	return p.appendRunsAs(entries, sync, atOnce)
}

func (p *Partition) appendRunsAs(entries []storage.Entry, sync bool, w when) (storage.End, error) {
	_, err := p.served.Ready()
	if err != nil {
		return storage.End{}, err
	}
	var end storage.End
	if flagsOf(entries)&protocol.FlagsMarked == 0 {
		end, err = p.writeMessages(entries, sync, w)
	} else { // the queues must see marked frames before they can be leased
		st := p.lockState()
		if end, err = p.writeMessages(entries, sync, w); err == nil {
			for i := range entries {
				st.feed(entries[i].Run.Bytes)
			}
		}
		p.unlockState()
	}
	if err != nil {
		return storage.End{}, err
	}
	return end, nil
}

// when says how messages are written.
type when uint8

const (
	atOnce    when = iota
	staged         // the write may be left to WriteStaged
	finishing      // at once, as dead letters
)

func (p *Partition) writeMessages(entries []storage.Entry, sync bool, w when) (storage.End, error) {
	switch w {
	case staged:
		return p.appender.Stage(sync, entries...)
	case finishing:
		return p.appender.Append(appender.Letters, sync, entries...)
	}
	return p.appender.Append(appender.Messages, sync, entries...)
}
