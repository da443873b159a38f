package broker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/dedupe"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// keptRuns bounds the scratch memory that a partition keeps between appends.
const keptRuns = 1024

// Part is a stretch of batches of a run that were appended together.
type Part = dedupe.Part

// producers is the table of a partition's idempotent producers and its lock. Batches and PRODUCER
// records are judged, appended and noted under mu, so that table and log agree in order.
type producers struct {
	// Held over appends to the log, inside the views' mu where that is needed too. An append
	// without producer fields does not take it.
	mu sync.Mutex

	// guarded by mu
	table dedupe.Table
	runs  []storage.Entry // what it has taken, on its way into the log
	dirty bool            // it changed since the last checkpoint

	// published by whoever holds mu
	size  atomic.Int64 // producers that are known
	named atomic.Bool  // there is one with a claim, or was
}

// takeAll takes, by now, runs until one repeats what was taken already, and appends their receipts.
func (d *producers) takeAll(entries []storage.Entry, receipts []Receipt, now uint64) []Receipt {
	for i := range entries {
		parts, err := d.table.Take(&entries[i].Run, false, now)
		if i > 0 && errors.Is(err, dedupe.ErrRepeats) {
			break
		}
		receipts = append(receipts, Receipt{Parts: parts, Err: refusal(err)})
	}
	d.gather()
	return receipts
}

// takeDelayed takes, by now, a run that is to be scheduled.
func (d *producers) takeDelayed(run *protocol.Run, now uint64) Receipt {
	parts, err := d.table.Take(run, true, now)
	d.gather()
	return Receipt{Parts: parts, Err: refusal(err)}
}

// gather makes runs of what was taken.
func (d *producers) gather() {
	taken := d.table.Taken()
	for i := range taken {
		d.runs = append(d.runs, storage.Entry{Run: taken[i].Run})
	}
}

// refusal makes an error for clients of dedupe.ErrRepeats.
func refusal(err error) error {
	if errors.Is(err, dedupe.ErrRepeats) {
		return &protocol.Error{Code: protocol.OutOfSequence, Detail: "a run repeats one of its own batches"}
	}
	return err
}

// commit enters the runs, which were appended, into the table.
func (d *producers) commit() {
	taken := d.table.Taken()
	for i := range taken {
		taken[i].Base, taken[i].At = d.runs[i].Base, protocol.HeaderOf(d.runs[i].Run.Bytes).Timestamp()
	}
	d.changed(d.table.Commit())
}

// changed notes whether the table did.
func (d *producers) changed(did bool) {
	if did {
		d.dirty = true
		d.publish()
	}
}

func (d *producers) publish() {
	d.size.Store(int64(d.table.Len()))
	d.named.Store(d.table.Named())
}

// answer completes the receipts of the runs that were taken, after their append up to index, or its
// failure.
func (d *producers) answer(entries []storage.Entry, receipts []Receipt, index uint64, failed error) {
	next := 0 // of d.runs
	for i := range receipts {
		r := &receipts[i]
		if r.Err != nil {
			continue
		}
		r.Index = index
		taken := 1
		if r.Parts == nil {
			entries[i].Base = d.runs[next].Base
		} else {
			taken = d.table.Place(r.Parts)
		}
		if taken > 0 && failed != nil {
			r.Parts, r.Err = nil, failed
		}
		next += taken
	}
}

// done ends the append under way.
func (d *producers) done() (forgotten int) {
	clear(d.runs)
	d.runs = d.runs[:0]
	if cap(d.runs) > keptRuns {
		d.runs = nil
	}
	return d.table.Done()
}

// InitProducer begins an epoch of a producer that is newer than all before it and than the one that the
// caller had. Batches of older ones are refused from now on. The claim tells who came later: whoever has
// the latest one may ask again, and gets the epoch that it was not told of.
//
// Durability: durable when it returns nil. Errors: protocol.Fenced when somebody with a later claim has
// begun an epoch, or, without a claim, anybody since the caller's; protocol.Quota when no epoch is left; those of the log, ctx's.
func (p *Partition) InitProducer(ctx context.Context, m protocol.ProducerInit) (epoch uint16, err error) {
	log, err := p.ready()
	if err != nil {
		return 0, err
	}
	epoch, index, err := p.producers.init(log, m)
	if err != nil {
		return 0, p.at(err)
	}
	p.WakeTail(false)
	return epoch, p.waitDurable(ctx, index)
}

// init appends a PRODUCER record and does what it says.
func (d *producers) init(log *storage.Log, m protocol.ProducerInit) (epoch uint16, index uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	epoch, record, err := d.table.Begin(m)
	if err != nil || !record {
		return epoch, log.Written().Index, err
	}
	r := protocol.ProducerRecord{ProducerID: m.ProducerID, Epoch: epoch, Claim: m.Claim}
	frame := protocol.AppendControl(nil, protocol.ControlProducer, nil, r.AppendTo(nil))
	// Append, and not AppendMixed: what clients ask for may not use the reserve.
	end, err := log.Append([]storage.Entry{{Run: protocol.Run{Bytes: frame, Frames: 1}}}, true)
	if err != nil {
		return 0, 0, err
	}
	return epoch, end.Index, d.replay(frame)
}

// replay enters what a record of the log says.
func (d *producers) replay(f protocol.Frame) error {
	changed, err := d.table.Replay(f)
	d.changed(changed)
	return err
}

// appendSnapshot appends the table, as a part of a checkpoint.
func (d *producers) appendSnapshot(dst []byte) []byte { return d.table.AppendSnapshot(dst) }

// restore reads what appendSnapshot wrote into an empty table.
func (d *producers) restore(b []byte) error {
	if err := d.table.Restore(b); err != nil {
		return fmt.Errorf("%w: its producers do not fit it: %w", storage.ErrNewer, err)
	}
	d.publish()
	d.dirty = false
	return nil
}
