// Package producers removes the batches that idempotent producers repeat. Batches, PRODUCER records and the markers of
// transactions are checked, appended and entered under one lock, so that the table and the log agree in order. Appends
// without producer fields do not take it.
package producers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/log/partlog"
	"github.com/millrace-mq/millrace/broker/partition/producers/producerstate"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// keptRuns bounds the scratch memory that a partition keeps between appends.
const keptRuns = 1024

// producerMemory is what a producer counts against the memory budget, in bytes.
const producerMemory = 256

// spareProducers is how many displaced producers a partition remembers. It admits protocol.MaxProducers new ones a
// minute, so each is remembered for ten minutes or more, which is twice librdkafka's default delivery timeout.
const spareProducers = 9 * protocol.MaxProducers

// Receipt is the result of appending one run.
type Receipt struct {
	Index uint64               // the run is durable once the log is durable up to this index
	Parts []producerstate.Part // nil = the whole run was appended, starting at its entry's Base
	Err   error                // why nothing of the run was appended
}

// Table remembers the latest sequence numbers of each idempotent producer, so that a batch which a producer sends again
// is stored only once. It is safe for concurrent use after Attach.
type Table struct {
	// immutable
	log      *partlog.Log
	appender *appender.Appender
	tracker  *txnindex.Tracker

	mu      sync.Mutex
	guarded Locked

	// written under mu
	size  atomic.Int64
	named atomic.Bool
}

// Locked is the state of a Table, from Lock until Unlock.
type Locked struct {
	Tracker   txnindex.Writer
	Sequences producerstate.Table
	Runs      []storage.Entry // accepted batches that are about to be appended
	Dirty     bool            // it changed since the last checkpoint

	of        *Table
	closed    protocol.Run // records that remove closed producers, and are not appended yet
	overdrawn bool         // followBudget has lowered the table's limit
}

// Attach prepares a zero Table, and gives it the only Writer of the partition's tracker.
func (t *Table) Attach(log *partlog.Log, a *appender.Appender, w txnindex.Writer) {
	t.log, t.appender, t.tracker = log, a, w.Tracker
	t.guarded = Locked{of: t, Tracker: w, Sequences: producerstate.Table{Limit: protocol.MaxProducers, Spare: spareProducers, Keeps: w.Has}}
}

// Lock waits for the table.
func (t *Table) Lock() *Locked {
	t.mu.Lock()
	return &t.guarded
}

// Unlock releases the table.
func (d *Locked) Unlock() { d.of.mu.Unlock() }

// Len is the number of known producers. It takes no lock.
func (t *Table) Len() int { return int(t.size.Load()) }

// AnyNamed reports whether a producer with a claim has been seen. It takes no lock.
func (t *Table) AnyNamed() bool { return t.named.Load() }

// TakeAll checks the sequence numbers of runs, collects the new batches in Runs, and appends a receipt for each run. It
// stops before a run that repeats an earlier one of the same call, which has no offset yet. The caller passes the
// remaining runs again after the append.
func (d *Locked) TakeAll(entries []storage.Entry, receipts []Receipt, now uint64) []Receipt {
	d.followBudget()
	for i := range entries {
		if err := d.check(&entries[i].Run); err != nil {
			receipts = append(receipts, Receipt{Err: err})
			continue
		}
		parts, err := d.Sequences.Take(&entries[i].Run, false, now)
		if i > 0 && errors.Is(err, producerstate.ErrRepeats) {
			break
		}
		receipts = append(receipts, Receipt{Parts: parts, Err: refusal(err)})
	}
	d.gather()
	return receipts
}

// TakeDelayed is TakeAll for one run of delayed messages: it checks the run's sequence numbers, collects its new
// batches in Runs, and returns its receipt.
func (d *Locked) TakeDelayed(run *protocol.Run, now uint64) Receipt {
	if err := d.check(run); err != nil {
		return Receipt{Err: err}
	}
	d.followBudget()
	parts, err := d.Sequences.Take(run, true, now)
	d.gather()
	return Receipt{Parts: parts, Err: refusal(err)}
}

// gather copies the batches that the table has accepted as new into d.Runs, from which the caller appends them.
func (d *Locked) gather() {
	taken := d.Sequences.Taken()
	for i := range taken {
		d.Runs = append(d.Runs, storage.Entry{Run: taken[i].Run})
	}
}

// refusal turns producerstate.ErrRepeats into an error for the client. TakeAll has already handled a repeat of an
// earlier run, so here it means that one run contains the same batch twice.
func refusal(err error) error {
	if errors.Is(err, producerstate.ErrRepeats) {
		return &protocol.Error{Code: protocol.OutOfSequence, Detail: "a run contains the same batch twice"}
	}
	return err
}

// commit makes the sequence numbers of the appended batches final. It first gives the table each batch's offset and
// append time, so that a later duplicate can be answered with the position of the original.
func (d *Locked) commit() {
	taken := d.Sequences.Taken()
	for i := range taken {
		taken[i].Base, taken[i].At = d.Runs[i].Base, protocol.HeaderOf(d.Runs[i].Run.Bytes).Timestamp()
	}
	d.changed(d.Sequences.Commit())
}

// changed does the bookkeeping after an operation on the table, if did says that it changed anything: the next
// checkpoint must save the table, and its size is reported again.
func (d *Locked) changed(did bool) {
	if did {
		d.Dirty = true
		d.updateGauges()
	}
}

// updateGauges copies the table's size, and whether it has a named producer, to where they can be read without the
// lock, and tells the memory budget.
func (d *Locked) updateGauges() {
	d.of.named.Store(d.Sequences.Named())
	if size := int64(d.Sequences.Remembered()); size != d.of.size.Load() {
		d.of.size.Store(size)
		d.of.log.Memory.Set(budget.Producers, producerMemory*size)
	}
}

// followBudget keeps the table from growing while producers overdraw the memory budget. A new producer then replaces a
// closed one or the one that was idle longest, as it does at protocol.MaxProducers.
func (d *Locked) followBudget() {
	// With many partitions, reading the account would be a cache miss in every append.
	large := producerMemory*d.of.Len() > budget.OverdraftFloor
	overdrawn := large && d.of.log.Memory.Overdrawn(budget.Producers)
	if large || d.overdrawn {
		d.Sequences.Spare = d.affordableSpare(overdrawn)
	}
	if overdrawn == d.overdrawn {
		return
	}
	d.overdrawn = overdrawn
	d.Sequences.Limit = protocol.MaxProducers
	if overdrawn {
		d.Sequences.Limit = d.Sequences.Len()
	}
}

// affordableSpare returns how many producers that were displaced from the full table may still be remembered, so that
// their retries are recognized. That is none while producers overdraw the memory budget, no more than at present while
// they are halfway there, and otherwise spareProducers.
func (d *Locked) affordableSpare(overdrawn bool) int {
	switch {
	case overdrawn:
		return 0
	case d.of.log.Memory.HalfOverdrawn(budget.Producers, producerMemory*int64(d.of.Len())):
		return d.Sequences.Remembered() - d.Sequences.Len()
	}
	return spareProducers
}

// Answer follows the append of Runs, which ended at index or has failed. It makes the new sequence numbers final or
// takes them back, and gives each receipt its offsets or the error. A run that had only duplicates succeeds either way.
func (d *Locked) Answer(entries []storage.Entry, receipts []Receipt, index uint64, failed error) {
	if failed == nil {
		d.commit()
	} else {
		d.Sequences.TakeBack()
	}
	// nextRun is the position in d.Runs of the current receipt's first new run.
	nextRun := 0
	for i := range receipts {
		r := &receipts[i]
		if r.Err != nil {
			continue
		}
		r.Index = index
		taken := 1
		if r.Parts == nil {
			entries[i].Base = d.Runs[nextRun].Base
		} else {
			taken = d.Sequences.Place(r.Parts)
		}
		if taken > 0 && failed != nil {
			r.Parts, r.Err = nil, failed
		}
		nextRun += taken
	}
}

// Done empties Runs for the next append, and returns how many producers were evicted during this one.
func (d *Locked) Done() (forgotten int) {
	clear(d.Runs)
	d.Runs = d.Runs[:0]
	if cap(d.Runs) > keptRuns {
		d.Runs = nil
	}
	return d.Sequences.Done()
}

// Init registers an idempotent producer, or starts a new epoch for it, which fences its earlier instances. It returns
// the epoch once the record of it is committed.
func (t *Table) Init(ctx context.Context, m protocol.ProducerInit) (epoch uint16, err error) {
	if err := t.log.Unavailable(); err != nil {
		return 0, err
	}
	epoch, index, err := t.beginEpoch(m)
	if err != nil {
		return 0, t.log.At(err)
	}
	t.log.WakeTail(false) // wakes the readers, without serving one on this goroutine
	return epoch, t.log.WaitDurable(ctx, index)
}

// beginEpoch gives a producer its epoch, and appends and applies the PRODUCER record of that. It returns the index that
// must be committed before the producer is told. If the table needs no record, as for a repeated request, that is the
// end of the log, which covers the earlier record.
func (t *Table) beginEpoch(m protocol.ProducerInit) (epoch uint16, index uint64, err error) {
	d := t.Lock()
	defer d.Unlock()
	epoch, record, err := d.Sequences.Begin(m)
	if err != nil || !record {
		return epoch, t.log.Written().Index, err
	}
	d.followBudget()
	if err := d.Sequences.Admit(m.ProducerID, uint64(t.log.Node.Now())); err != nil {
		return 0, 0, err
	}
	r := protocol.ProducerRecord{ProducerID: m.ProducerID, Epoch: epoch, Claim: m.Claim}
	frame := protocol.AppendControl(nil, protocol.ControlProducer, nil, r.AppendTo(nil))
	end, err := t.appender.Append(appender.Request, true, storage.Entry{Run: protocol.Run{Bytes: frame, Frames: 1}})
	if err != nil {
		return 0, 0, err
	}
	return epoch, end.Index, d.replay(frame)
}

// Replay applies a frame of the log to the table and the tracker.
func (d *Locked) Replay(f protocol.Frame) error { return errors.Join(d.replay(f), d.Tracker.Replay(f)) }

// replay applies a frame of the log to the table.
func (d *Locked) replay(f protocol.Frame) error {
	changed, err := d.Sequences.Replay(f)
	d.changed(changed)
	return err
}

// AppendSnapshot encodes the table for a checkpoint.
func (d *Locked) AppendSnapshot(dst []byte) []byte { return d.Sequences.AppendSnapshot(dst) }

// Restore reads what AppendSnapshot wrote into an empty table.
func (d *Locked) Restore(b []byte) error {
	if err := d.Sequences.Restore(b); err != nil {
		return fmt.Errorf("invalid producer state: %w", err)
	}
	d.updateGauges()
	d.Dirty = false
	return nil
}
