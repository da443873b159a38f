package partition

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/broker/idtable"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// hasIDs reports whether a verified run consists of frames with IDs.
func hasIDs(r *protocol.Run) bool {
	return r.Flags&protocol.FlagProducer != 0 && protocol.Frame(r.Bytes).HasIDs()
}

// offered is one record of a run with IDs, and what the table said about it.
type offered struct {
	fingerprint idtable.Fingerprint
	position    idtable.Position
	verdict     idtable.Verdict
	relative    bool // position counts from the start of the append
	first       bool // of its frame
}

// idRun is the scratch memory for appending one run with IDs.
type idRun struct {
	records []offered
	fresh   int            // records with the verdict New
	batch   protocol.Batch // a frame without its repeats
	frames  []byte         // the run without its repeats
}

// keptIDRecords bounds the scratch memory that goes back to the pool.
const keptIDRecords = 1 << 16

var idRuns = sync.Pool{New: func() any { return new(idRun) }}

// appendWithIDs appends or schedules the records of a run whose IDs are new, all or none. The receipt's index covers
// the earlier messages too, so a repeat or a conflict is not reported before they are durable.
func (p *Partition) appendWithIDs(e *storage.Entry, v *violations, delayed, sync bool, w when) Receipt {
	log, err := p.served.Ready()
	if err != nil {
		return Receipt{Err: err}
	}
	r := idRuns.Get().(*idRun)
	defer r.release()
	if err := p.ids.check(r, &e.Run); err != nil {
		return Receipt{Err: p.served.At(err)}
	}
	if err := p.rt.RaiseFormat(); err != nil { // an older version would forget the IDs
		return Receipt{Err: p.served.At(err)}
	}
	if _, err := p.openStateForIDs(log); err != nil {
		return Receipt{Err: err}
	}
	p.producers.mu.Lock()
	receipt := p.storeNewIDs(r, e, v, delayed, sync, w)
	p.producers.mu.Unlock()
	p.unlockState()
	if receipt.Err != nil || r.fresh > 0 {
		return receipt
	}
	if w == atOnce { // the first message may only be staged
		if err := p.WriteStaged(); err != nil {
			return Receipt{Err: err}
		}
	}
	if sync && log.Durable().Index < log.Written().Index {
		log.RequestSync()
	}
	return receipt
}

// storeNewIDs is the part of appendWithIDs that holds state.mu and producers.mu.
func (p *Partition) storeNewIDs(r *idRun, e *storage.Entry, v *violations, delayed, sync bool, w when) Receipt {
	if err := p.ids.offer(r, delayed); err != nil {
		return Receipt{Err: p.served.At(err)}
	}
	run, err := r.newRecords(e.Run)
	if err == nil && v != nil {
		err = v.refuses(func(record uint64) bool { return r.records[record].verdict != idtable.New })
	}
	end := p.served.Written()
	if err == nil && r.fresh > 0 {
		e.Base, end, err = p.appendUnnumbered(run, delayed, sync, w)
	}
	if err != nil {
		p.ids.table.Rollback()
		return Receipt{Err: err}
	}
	parts := p.ids.commit(r, e.Base)
	p.intake.addDuplicates(parts)
	return Receipt{Index: end.Index, Parts: parts}
}

// appendUnnumbered appends or schedules a run that bypasses the table of producers, and returns its first offset or
// ticket. state.mu and producers.mu are held.
func (p *Partition) appendUnnumbered(run protocol.Run, delayed, sync bool, w when) (base uint64, end storage.End, err error) {
	if err := p.backlogFull(); err != nil {
		return 0, end, err
	}
	d := &p.producers
	d.runs = append(d.runs, storage.Entry{Run: run})
	defer d.done()
	if delayed {
		end, err = p.scheduleTaken(sync)
		p.state.saved.dirty = p.state.saved.dirty || err == nil
	} else {
		end, err = p.appendTaken(run.Flags&protocol.FlagsMarked != 0, sync, w)
	}
	d.dirty = d.dirty || err == nil
	return d.runs[0].Base, end, err
}

// read hashes the records of a run, and returns the number of partitions among which its frames were routed: the
// given one, unless a frame states another.
func (r *idRun) read(run []byte, partitions int) (routed int) {
	routed = partitions
	for len(run) > 0 {
		f := protocol.Frame(run[:protocol.HeaderOf(run).FrameSize()])
		run = run[len(f):]
		if n := f.Prelude().FirstSequence; n != 0 && n != uint32(partitions) {
			routed = int(n)
		}
		it := protocol.Records(f)
		for first := true; it.Next(); first = false {
			r.records = append(r.records, offered{fingerprint: fingerprint(&it.Record), first: first})
		}
	}
	return routed
}

// offer passes the records to the table. It returns false as soon as a new ID exceeds the limit.
func (r *idRun) offer(t *idtable.Table, delayed bool, limit int) bool {
	next, inFrame := idtable.Position(0), false // inFrame: the current frame has a new record
	r.fresh = 0
	if delayed {
		next = idtable.Ticket
	}
	for i := range r.records {
		o := &r.records[i]
		if delayed && o.first && inFrame { // the records of a frame share a ticket
			next, inFrame = next+1, false
		}
		if o.verdict, o.position, o.relative = t.Offer(o.fingerprint, next); o.verdict != idtable.New {
			continue
		}
		if t.Len() > limit {
			return false
		}
		r.fresh, inFrame = r.fresh+1, true
		if !delayed {
			next++
		}
	}
	return true
}

// newRecords returns the run without its repeats and conflicts. Frames that have none keep their bytes.
func (r *idRun) newRecords(run protocol.Run) (protocol.Run, error) {
	if r.fresh == 0 || r.fresh == len(r.records) {
		return run, nil
	}
	kept, rest := protocol.Run{Flags: run.Flags, Records: uint64(r.fresh)}, r.records
	err := logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		r.batch.Reset()
		r.batch.Prelude = f.Prelude()
		r.batch.Prelude.Layout, r.batch.Prelude.Codec = protocol.LayoutPlain, 0
		for it := protocol.Records(f); it.Next(); rest = rest[1:] {
			if rest[0].verdict != idtable.New {
				continue
			}
			if err := r.batch.Add(it.Record.Key, it.Record.Value, it.Record.Headers); err != nil {
				return err
			}
		}
		if r.batch.Len() == 0 {
			return nil
		}
		if r.batch.Len() == int(f.Header().RecordCount()) {
			r.frames = append(r.frames, f...)
		} else {
			r.frames = protocol.AppendLike(r.frames, r.batch.Seal(), f)
		}
		kept.Frames++
		return nil
	})
	kept.Bytes = r.frames
	return kept, err
}

// parts describes where each record is, and counts repeats and conflicts. Within a part, offsets rise by one with
// each record, and tickets with each frame.
func (r *idRun) parts(base uint64, counts *env.Counts) (parts []Part) {
	var last idtable.Position
	var verdicts [idtable.Conflict + 1]uint64
	for i := range r.records {
		o := &r.records[i]
		verdicts[o.verdict]++
		if o.relative {
			o.position += idtable.Position(base)
		}
		ticket := o.position&idtable.Ticket != 0
		if !ticket || o.first {
			last++
		}
		if i == 0 || o.position != last || o.verdict != r.records[i-1].verdict {
			parts = append(parts, Part{Base: o.position.Number(), Ticket: ticket, Cancelled: o.position&idtable.Cancelled != 0,
				Duplicate: o.verdict == idtable.Repeat, Conflict: o.verdict == idtable.Conflict})
		}
		parts[len(parts)-1].Records++
		last = o.position
	}
	counts.IDRepeats.Add(verdicts[idtable.Repeat])
	counts.IDConflicts.Add(verdicts[idtable.Conflict])
	return parts
}

// release returns the scratch memory to the pool, unless it is large.
func (r *idRun) release() {
	if cap(r.records) <= keptIDRecords && cap(r.frames)+r.batch.Cap() <= protocol.MaxRun {
		r.records, r.frames = r.records[:0], r.frames[:0]
		idRuns.Put(r)
	}
}
