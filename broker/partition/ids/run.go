package ids

import (
	"cmp"
	"sync"

	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/partition/ids/idstate"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/protocol"
)

// InRun reports whether the messages of a verified run have IDs, by which their duplicates are to be found. It looks
// only at the first frame, since a run does not mix frames with and without IDs.
func InRun(r *protocol.Run) bool {
	return r.Flags&protocol.FlagProducer != 0 && protocol.Frame(r.Bytes).HasIDs()
}

// offered is one record of a run with IDs, and what the table said about it.
type offered struct {
	probe     idstate.Probe
	partition uint32 // of its original, if that is elsewhere
	position  idstate.Position
	verdict   idstate.Verdict
	relative  bool // position counts from the start of the append
	first     bool // of its frame
	routed    bool // its producer chose the partition by the key or the ID
	elsewhere bool // its original is in another partition, so it is not offered to this one's table
}

// Run is the scratch memory for appending one run with IDs.
type Run struct {
	records []offered
	fresh   int            // records with the verdict New
	batch   protocol.Batch // a frame without its repeats
	frames  []byte         // the run without its repeats

	// The numbers of partitions among which the producer chose for its frames; 0 = all frames name their partition.
	fewestPartitions, mostPartitions uint32

	// Searched is how many partitions the topic had when the run's originals were looked for in them; 0 = not yet.
	Searched int

	claimed   []Query // see ClaimAndAsk
	claimedIn *Shared
}

// keptIDRecords bounds the scratch memory that goes back to the pool.
const keptIDRecords = 1 << 16

var idRuns = sync.Pool{New: func() any { return new(Run) }}

// hash computes the fingerprint of each message in a run, and collects them in r.records.
func (r *Run) hash(run []byte) {
	r.fewestPartitions, r.mostPartitions, r.Searched = 0, 0, 0
	for len(run) > 0 {
		f := protocol.Frame(run[:protocol.HeaderOf(run).FrameSize()])
		run = run[len(f):]
		partitions := f.Prelude().FirstSequence // see Prelude.MarkIDs
		routed := partitions != 0
		if routed {
			r.fewestPartitions = min(cmp.Or(r.fewestPartitions, partitions), partitions)
			r.mostPartitions = max(r.mostPartitions, partitions)
		}
		it := protocol.Records(f)
		for first := true; it.Next(); first = false {
			r.records = append(r.records, offered{probe: probeOf(&it.Record), first: first, routed: routed})
		}
	}
}

// offerTo looks up each message of the run in the table, which says whether its ID is new, and provisionally enters the
// new ones. They get positions relative to the coming append: consecutive offsets, or if delayed, one ticket for each
// frame. It returns false as soon as the table would have more than limit IDs.
func (r *Run) offerTo(t *idstate.Table, delayed bool, limit int) bool {
	// next is the position that the next new message gets.
	next, frameHasNew := idstate.Position(0), false
	r.fresh = 0
	if delayed {
		next = idstate.Ticket
	}
	for i := range r.records {
		o := &r.records[i]
		if delayed && o.first && frameHasNew { // the records of a frame share a ticket
			next, frameHasNew = next+1, false
		}
		if o.elsewhere {
			continue
		}
		if o.verdict, o.position, o.relative = t.Offer(o.probe, next); o.verdict != idstate.New {
			continue
		}
		if t.Len() > limit {
			return false
		}
		r.fresh, frameHasNew = r.fresh+1, true
		if !delayed {
			next++
		}
	}
	return true
}

// NewRecords returns the run with only the messages whose IDs are new. A frame that has some duplicates is rebuilt
// without them, and the other frames keep their bytes.
func (r *Run) NewRecords(run protocol.Run) (protocol.Run, error) {
	if r.fresh == 0 || r.fresh == len(r.records) {
		return run, nil
	}
	kept, rest := protocol.Run{Flags: run.Flags, Records: uint64(r.fresh)}, r.records
	err := logread.EachFrame(run.Bytes, func(f protocol.Frame) error {
		r.batch.Reset()
		r.batch.Prelude = f.Prelude()
		r.batch.Prelude.Layout, r.batch.Prelude.Codec = protocol.LayoutPlain, 0
		for it := protocol.Records(f); it.Next(); rest = rest[1:] {
			if rest[0].verdict != idstate.New {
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

// parts builds the answer for a producer whose run had known IDs: where each message is stored, and whether it was a
// duplicate. base is where the new messages were appended. Neighbors with the same verdict and consecutive positions
// share a part; offsets rise with each message, and tickets with each frame. It also counts the repeats and conflicts
// for metrics.
func (r *Run) parts(base uint64, counts *env.Counts) (parts []producerstate.Part) {
	var last idstate.Position
	var verdicts [idstate.Conflict + 1]uint64
	for i := range r.records {
		o := &r.records[i]
		verdicts[o.verdict]++
		if o.relative {
			o.position += idstate.Position(base)
		}
		ticket := o.position&idstate.Ticket != 0
		// Advance last to the position that would continue the current part.
		if !ticket || o.first {
			last++
		}
		if i == 0 || o.position != last || !o.sharesPart(&r.records[i-1]) {
			parts = append(parts, producerstate.Part{Base: o.position.Number(), Ticket: ticket, Cancelled: o.position&idstate.Cancelled != 0,
				Duplicate: o.verdict == idstate.Repeat, Conflict: o.verdict == idstate.Conflict, Elsewhere: o.elsewhere, Partition: o.partition})
		}
		parts[len(parts)-1].Records++
		last = o.position
	}
	counts.IDRepeats.Add(verdicts[idstate.Repeat])
	counts.IDConflicts.Add(verdicts[idstate.Conflict])
	return parts
}

// sharesPart reports whether o has the verdict and the partition of the record before it.
func (o *offered) sharesPart(before *offered) bool {
	return o.verdict == before.verdict && o.elsewhere == before.elsewhere && o.partition == before.partition
}

// Release ends the run's claims, and returns the scratch memory to the pool, unless it is large.
func (r *Run) Release() {
	r.releaseClaims()
	if cap(r.records) <= keptIDRecords && cap(r.frames)+r.batch.Cap() <= protocol.MaxRun {
		r.records, r.frames = r.records[:0], r.frames[:0]
		idRuns.Put(r)
	}
}

// Read computes the fingerprints of a run's IDs, before any lock is taken. It refuses a redrive.
func (r *Run) Read(run *protocol.Run) error {
	if run.Flags&protocol.FlagTicket != 0 { // replay would not find its IDs
		return &protocol.Error{Code: protocol.BadRequest, Detail: "a redrive cannot have IDs checked"}
	}
	r.hash(run.Bytes)
	return nil
}

// NewRun returns an empty Run, which the caller releases.
func NewRun() *Run { return idRuns.Get().(*Run) }

// AnyNew reports whether Offer has found a new ID.
func (r *Run) AnyNew() bool { return r.fresh > 0 }

// Repeats reports whether Offer has found that a record's ID is known.
func (r *Run) Repeats(record uint64) bool { return r.records[record].verdict != idstate.New }
