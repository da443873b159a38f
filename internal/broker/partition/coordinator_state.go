package partition

import (
	"math"
	"math/rand/v2"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/txncoord"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// timeoutsPerStep bounds the transactions that one step of the timers aborts.
const timeoutsPerStep = 100

// coordinatorState is the state of a partition of txncall.Topic. It changes only after its record was appended, so
// rebuildState leaves it alone. Its methods require state.mu.
type coordinatorState struct {
	ids *txncoord.Table // nil in the partitions of other topics

	// written under state.mu
	known, open atomic.Int32
}

// table returns the table of IDs, and creates it on first use.
func (c *coordinatorState) table() *txncoord.Table {
	if c.ids == nil {
		c.ids = new(txncoord.Table)
	}
	return c.ids
}

// next is the first deadline of an open transaction; math.MaxInt64 if there is none.
func (c *coordinatorState) next() int64 {
	if c.ids == nil {
		return math.MaxInt64
	}
	return c.ids.Next()
}

// shift follows a step of the clock.
func (c *coordinatorState) shift(by int64) {
	if c.ids != nil {
		c.ids.Shift(by)
	}
}

// replay enters a frame while the partition opens.
func (c *coordinatorState) replay(f protocol.Frame) error {
	if f.Opcode() != protocol.ControlTxn {
		return nil
	}
	var r txn.Record
	if err := r.Decode(f.Body()); err != nil || r.Opcode != protocol.ControlTxnID {
		return err
	}
	var e txncoord.Entry
	if err := e.Decode(r.Input); err != nil {
		return err
	}
	c.table().Apply(&e, &r)
	return nil
}

// checkContinuity is called ahead of each frame of the replay, with the index of the previous one. A coordinator has only
// control records, so the replay skips none that the log has.
func (c *coordinatorState) checkContinuity(log *storage.Log, previous uint64, f protocol.Frame) {
	if c.ids == nil {
		return
	}
	replaced := f.Opcode() == protocol.ControlNoop && log.Rewritten(f.Index())
	if f.Index() != previous+1 || replaced {
		c.interrupt()
	}
}

// interrupt enters a loss of records, if the partition is a coordinator.
func (c *coordinatorState) interrupt() {
	if c.ids != nil {
		c.ids.Interrupt()
	}
}

// coordinatorSection is the checkpoint section of transactional IDs.
func (p *Partition) coordinatorSection() checkpoint.Section {
	c := &p.coordinator
	return checkpoint.Section{
		Tag: 20,
		Save: func(dst []byte) []byte {
			if c.ids == nil {
				return dst
			}
			return c.ids.AppendSnapshot(dst)
		},
		Restore: func(b []byte) error {
			if p.transactions.restored {
				return nil
			}
			return c.table().Restore(b)
		},
	}
}

// resumeCoordinator follows the replay. state.mu is held.
func (p *Partition) resumeCoordinator() {
	if t := p.coordinator.ids; t != nil {
		for _, id := range t.AbandonInDoubt() {
			p.rt.Log.Warn("the coordinator may have lost the outcome of a transaction; see millrace transactions ls --topic", "transactional_id", id)
		}
		t.Resume(p.rt.Now())
		p.measureCoordinator()
	}
}

// expireTransactionalIDs is the coordinator's part of maintenance. It writes nothing.
func (p *Partition) expireTransactionalIDs() {
	st := p.lockState()
	defer p.unlockState()
	if t := p.coordinator.ids; t != nil {
		t.Expire(p.rt.IDRetention(), st.now)
		p.measureCoordinator()
	}
}

// measureCoordinator updates the gauges and the memory budget. state.mu is held.
func (p *Partition) measureCoordinator() {
	c := &p.coordinator
	c.known.Store(int32(c.ids.Len()))
	c.open.Store(int32(c.ids.Open()))
	p.memory.Set(budget.TransactionalIDs, c.ids.Memory())
}

// Size returns the number of the coordinator's IDs and of their open transactions; 0 if another node leads it.
func (c Coordinator) Size() (ids, open int) {
	state := &c.part.coordinator
	if c.part.served.Retired() {
		return 0, 0
	}
	return int(state.known.Load()), int(state.open.Load())
}

// timeOutTransactions aborts transactions whose deadlines have passed, and reports whether more may be due.
func (p *Partition) timeOutTransactions() (more bool, err error) {
	st := p.lockState()
	if p.coordinator.next() > st.now {
		p.unlockState()
		return false, nil
	}
	defer p.unlockStateAll()
	for range timeoutsPerStep {
		c := p.coordinator.ids.TimeOut(txncoord.Input{Now: st.now, Random: rand.Uint64()})
		if c == nil {
			return false, nil
		}
		if _, err := p.logChange(c); err != nil {
			return false, err
		}
		p.rt.Counts.Coordinators.Timeouts.Add(1)
		p.rt.Log.Warn("a transaction was aborted after its timeout", "transactional_id", c.Entry.ID, "user", c.Entry.User,
			"timeout", c.Entry.Timeout, "partitions", len(c.Targets))
	}
	return true, nil
}

// logChange appends a change as one TXN record, applies it, and starts to relay its shares. It returns the record's
// serial. state.mu is held.
func (p *Partition) logChange(c *txncoord.Change) (serial uint64, err error) {
	x, now := &p.transactions, p.state.now
	r := txn.Record{Source: p.topic.ID(), Shares: markersOf(c)}
	if c.Entry != nil {
		r.Opcode, r.Input = protocol.ControlTxnID, c.Entry.AppendTo(nil)
	}
	// No limit and no full disk may keep a transaction open, because it holds back readers and retention. The limits
	// on BEGIN records also bound the END records.
	room := appender.Request
	if c.Continues { // it must add the partitions of its offsets before it can commit
		room = appender.State
	}
	switch {
	case c.End != nil:
		r.Serial, room = x.outbox.NextSerial(now), appender.State
	case len(r.Shares) == 0:
		r.Serial = x.outbox.NextSerial(now)
	default:
		r.Serial, err = p.admitMarkers(r.Shares)
	}
	if err == nil {
		_, err = p.appendDecisionIn(room, &r)
	}
	if err != nil {
		return 0, err
	}
	p.relayShares(&r)
	if c.Entry != nil {
		p.coordinator.ids.Apply(c.Entry, &r)
		p.measureCoordinator()
	}
	switch counts := &p.rt.Counts.Coordinators; {
	case c.End == nil:
	case c.End.Commit:
		counts.Commits.Add(1)
	default:
		counts.Aborts.Add(1)
	}
	return r.Serial, nil
}

// admitMarkers applies the limits of the relay, and returns the serial of the TXN record. state.mu is held.
func (p *Partition) admitMarkers(shares []txn.Share) (serial uint64, err error) {
	return p.transactions.admit(&txn.Request{Shares: shares}, p.state.now)
}

// markersOf returns a share with the BEGIN or END record for each partition of a change.
func markersOf(c *txncoord.Change) []txn.Share {
	var marker protocol.Frame
	if end := c.End; end != nil {
		marker = (&txn.End{Producer: txn.Producer(end.Producer), Commit: end.Commit, NextEpoch: end.NextEpoch}).Frame()
	} else {
		marker = (&txn.Begin{Producer: txn.Producer(c.Entry.Producer), Deadline: c.Entry.Deadline(), Owner: c.Entry.ID}).Frame()
	}
	shares := make([]txn.Share, len(c.Targets))
	for i, to := range c.Targets {
		shares[i] = txn.Share{Target: to, Frames: marker}
	}
	return shares
}
