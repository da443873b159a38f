package producers

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// check refuses a run that does not fit its producer's transaction: a transactional run without an open transaction, or
// the reverse. CheckOpen then tells a fenced producer from one that has not begun. A transactional run is also refused
// while transactions overdraw the memory budget. Without transactions it costs nothing.
func (d *Locked) check(run *protocol.Run) error {
	if !run.Transactional && !d.Tracker.AnyOpen() {
		return nil
	}
	err := d.Tracker.Check(run)
	if errors.Is(err, protocol.NoTransaction) {
		first, _ := txn.CutFrame(run.Bytes)
		producer, _ := txnstate.ProducerOf(first)
		return d.CheckOpen(producer)
	}
	if err == nil && run.Transactional && d.of.log.Memory.Overdrawn(budget.OpenTransactions) {
		// It must not wait, because an open transaction also holds back the removal of aborted messages.
		return &protocol.Error{Code: protocol.Quota, Setting: budget.Setting, Hint: budget.OpenTransactions.Remedy(),
			Detail: "open and aborted transactions fill the broker's memory budget (" + budget.Setting + ")"}
	}
	return err
}

// CheckOpen returns protocol.Fenced or protocol.NoTransaction unless a producer has an open transaction.
func (d *Locked) CheckOpen(p txn.Producer) error {
	if d.Tracker.IsOpen(p) {
		return nil
	}
	if newest := d.Sequences.Epoch(p.ID); p.Epoch < newest {
		return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("producer %016x: epoch %d, the newest is %d", p.ID, p.Epoch, newest), Epoch: uint32(newest),
			Hint: "its transaction has ended, and a later epoch has begun"}
	}
	return txnstate.NoTransaction(p)
}

// WhileOpen calls f if the producer has an open transaction in the partition, and otherwise returns why it has none. It
// holds the table's lock meanwhile, so the transaction cannot end during f. It implements commits.Producers.
func (t *Table) WhileOpen(p txn.Producer, f func() error) error {
	d := t.Lock()
	defer d.Unlock()
	if err := d.CheckOpen(p); err != nil {
		return t.log.At(err)
	}
	return f()
}

// State is what a partition knows of an idempotent or transactional producer.
type State struct {
	txn.Producer
	NextSequence uint32
	LastUse      int64          // ns since 1970; 0 = only its transaction is known
	Transaction  *txnstate.Open // nil = none is open
}

// States lists the producers that the partition remembers, and those with an open transaction.
func (t *Table) States() (list []State) {
	d := t.Lock()
	defer d.Unlock()
	positions := make(map[txn.Producer]int)
	d.Sequences.Each(func(id uint64, epoch uint16, next uint32, at uint64) {
		producer := txn.Producer{ID: id, Epoch: epoch}
		positions[producer] = len(list)
		list = append(list, State{Producer: producer, NextSequence: next, LastUse: int64(at)})
	})
	for _, open := range d.Tracker.List() {
		if i, known := positions[open.Producer]; known {
			list[i].Transaction = &open
		} else {
			list = append(list, State{Producer: open.Producer, Transaction: &open})
		}
	}
	return list
}

// IsOpen implements commits.Producers.
func (t *Table) IsOpen(p txn.Producer) bool { return t.tracker.IsOpen(p) }

// MarkOrphaned notes that no coordinator will end a transaction, and reports whether it is still open.
func (t *Table) MarkOrphaned(open txnstate.Open) bool {
	d := t.Lock()
	defer d.Unlock()
	return d.Tracker.MarkOrphaned(open)
}

// TrimTracker lets the tracker of transactions drop what it no longer needs; see txnindex.Writer.Trim. It goes through
// this table because the table's lock guards all changes of the tracker.
func (t *Table) TrimTracker(s *catalog.Settings) {
	if !t.tracker.InUse() {
		return
	}
	d := t.Lock()
	defer d.Unlock()
	d.Tracker.Trim(s)
}
