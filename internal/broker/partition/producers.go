package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/dedupe"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/served"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// keptRuns bounds the scratch memory that a partition keeps between appends.
const keptRuns = 1024

// Part is a range of batches of a run that were appended together.
type Part = dedupe.Part

// producers is the table of idempotent producers. Batches and PRODUCER records are checked, appended and entered under
// mu, so that table and log agree in order.
type producers struct {
	log    *served.Log     // immutable
	memory *budget.Account // immutable

	// Appends without producer fields do not take mu.
	mu sync.Mutex

	// guarded by mu
	table     dedupe.Table
	runs      []storage.Entry // accepted batches that are about to be appended
	closed    protocol.Run    // records that remove closed producers, and are not appended yet
	dirty     bool            // it changed since the last checkpoint
	overdrawn bool            // followBudget has lowered the table's limit

	tracker txnTracker

	// written under mu
	size  atomic.Int64 // known producers
	named atomic.Bool  // a producer with a claim has been seen
}

// takeAll passes runs to the table until one repeats an earlier run of the same call, and appends their receipts.
func (d *producers) takeAll(entries []storage.Entry, receipts []Receipt, now uint64) []Receipt {
	d.followBudget()
	for i := range entries {
		if err := d.check(&entries[i].Run); err != nil {
			receipts = append(receipts, Receipt{Err: err})
			continue
		}
		parts, err := d.table.Take(&entries[i].Run, false, now)
		if i > 0 && errors.Is(err, dedupe.ErrRepeats) {
			break
		}
		receipts = append(receipts, Receipt{Parts: parts, Err: refusal(err)})
	}
	d.gather()
	return receipts
}

// takeDelayed passes a run of delayed batches to the table.
func (d *producers) takeDelayed(run *protocol.Run, now uint64) Receipt {
	if err := d.check(run); err != nil {
		return Receipt{Err: err}
	}
	d.followBudget()
	parts, err := d.table.Take(run, true, now)
	d.gather()
	return Receipt{Parts: parts, Err: refusal(err)}
}

// gather collects the accepted batches in runs.
func (d *producers) gather() {
	taken := d.table.Taken()
	for i := range taken {
		d.runs = append(d.runs, storage.Entry{Run: taken[i].Run})
	}
}

// refusal translates dedupe.ErrRepeats for clients.
func refusal(err error) error {
	if errors.Is(err, dedupe.ErrRepeats) {
		return &protocol.Error{Code: protocol.OutOfSequence, Detail: "a run contains the same batch twice"}
	}
	return err
}

// commit enters the appended runs into the table.
func (d *producers) commit() {
	taken := d.table.Taken()
	for i := range taken {
		taken[i].Base, taken[i].At = d.runs[i].Base, protocol.HeaderOf(d.runs[i].Run.Bytes).Timestamp()
	}
	d.changed(d.table.Commit())
}

// changed records whether the table changed.
func (d *producers) changed(did bool) {
	if did {
		d.dirty = true
		d.publish()
	}
}

func (d *producers) publish() {
	d.size.Store(int64(d.table.Len()))
	d.named.Store(d.table.Named())
	d.memory.Set(budget.Producers, producerMemory*int64(d.table.Len()))
}

// followBudget limits the table to the size at which producers outgrew the memory budget. A new producer then takes the
// place of a closed one or replaces the idlest, as it does at protocol.MaxProducers.
func (d *producers) followBudget() {
	overdrawn := d.memory.Overdrawn(budget.Producers)
	if overdrawn == d.overdrawn {
		return
	}
	d.overdrawn = overdrawn
	d.table.Limit = protocol.MaxProducers
	if overdrawn {
		d.table.Limit = d.table.Len()
	}
}

// answer completes the receipts after the append up to index succeeded or failed.
func (d *producers) answer(entries []storage.Entry, receipts []Receipt, index uint64, failed error) {
	next := 0 // in d.runs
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

// done ends the current append.
func (d *producers) done() (forgotten int) {
	clear(d.runs)
	d.runs = d.runs[:0]
	if cap(d.runs) > keptRuns {
		d.runs = nil
	}
	return d.table.Done()
}

// InitProducer starts a new epoch of a producer and waits for its commit.
func (p *Partition) InitProducer(ctx context.Context, m protocol.ProducerInit) (epoch uint16, err error) {
	if err := p.Unavailable(); err != nil {
		return 0, err
	}
	epoch, index, err := p.beginEpoch(m)
	if err != nil {
		return 0, p.served.At(err)
	}
	p.WakeTail(false)
	return epoch, p.WaitDurable(ctx, index)
}

// beginEpoch appends and applies a PRODUCER record.
func (p *Partition) beginEpoch(m protocol.ProducerInit) (epoch uint16, index uint64, err error) {
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	epoch, record, err := d.table.Begin(m)
	if err != nil || !record {
		return epoch, p.served.Written().Index, err
	}
	d.followBudget()
	if err := d.table.Admit(m.ProducerID, uint64(p.rt.Now())); err != nil {
		return 0, 0, err
	}
	r := protocol.ProducerRecord{ProducerID: m.ProducerID, Epoch: epoch, Claim: m.Claim}
	frame := protocol.AppendControl(nil, protocol.ControlProducer, nil, r.AppendTo(nil))
	end, err := p.appender.Append(appender.Request, true, storage.Entry{Run: protocol.Run{Bytes: frame, Frames: 1}})
	if err != nil {
		return 0, 0, err
	}
	return epoch, end.Index, d.replay(frame)
}

// replay applies a frame of the log to the table.
func (d *producers) replay(f protocol.Frame) error {
	changed, err := d.table.Replay(f)
	d.changed(changed)
	return err
}

// appendSnapshot encodes the table for a checkpoint.
func (d *producers) appendSnapshot(dst []byte) []byte { return d.table.AppendSnapshot(dst) }

// restore reads what appendSnapshot wrote into an empty table.
func (d *producers) restore(b []byte) error {
	if err := d.table.Restore(b); err != nil {
		return fmt.Errorf("invalid producer state: %w", err)
	}
	d.publish()
	d.dirty = false
	return nil
}

// Producers is the number of idempotent producers that the partition remembers.
func (p *Partition) Producers() int { return int(p.producers.size.Load()) }

// IsOpen implements commits.Producers.
func (d *producers) IsOpen(p txn.Producer) bool { return d.tracker.state.IsOpen(p) }

// WhileOpen implements commits.Producers.
func (d *producers) WhileOpen(p txn.Producer, f func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.checkOpen(p); err != nil {
		return d.log.At(err)
	}
	return f()
}
