package txnid

import (
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// The coordinator tells a partition that a transaction begins or ends by sending it a marker record. The markers are
// logged here as the outputs of a TXN record, one for each partition, and are then delivered (relayed) in the
// background.

// timeoutsPerStep bounds the transactions that one step of the timers aborts.
const timeoutsPerStep = 100

// Resume makes the coordinator ready after the log was replayed. It abandons the transactions whose outcome may have
// been lost, and warns of each.
func (c *Coordinator) Resume(s *State) {
	s.restored = true
	if t := s.ids; t != nil {
		for _, id := range t.AbandonInDoubt() {
			c.log.Node.Log.Warn("the coordinator may have lost the outcome of a transaction; see millrace transactions ls --topic", "transactional_id", id)
		}
		t.Resume(c.log.Node.Now())
		c.measure(t)
	}
}

// ExpireIDs forgets the transactional IDs that have been idle for longer than their retention, and frees their memory.
// Periodic maintenance calls it, and it writes no record. Partitions of other topics have no table of IDs.
func (c *Coordinator) ExpireIDs() {
	st := c.host.Lock()
	defer st.Unlock()
	if t := st.Coordinator().ids; t != nil {
		t.Expire(c.log.Node.IDRetention(), st.Now())
		c.measure(t)
	}
}

// measure publishes the table's size after a change: to the memory budget, and to the counters that Size reads without
// the lock.
func (c *Coordinator) measure(t *txnidstate.Table) {
	c.known.Store(int32(t.Len()))
	c.open.Store(int32(t.Open()))
	c.log.Memory.Set(budget.TransactionalIDs, t.Memory())
}

// Size returns the number of the coordinator's IDs and of their open transactions; 0 if another node leads it.
func (c *Coordinator) Size() (ids, open int) {
	if c.log.Retired() {
		return 0, 0
	}
	return int(c.known.Load()), int(c.open.Load())
}

// TimeOut aborts transactions whose deadlines have passed, and reports whether more may be due.
func (c *Coordinator) TimeOut() (more bool, err error) {
	st := c.host.Lock()
	if st.Coordinator().Next() > st.Now() {
		st.Unlock()
		return false, nil
	}
	defer st.UnlockAll()
	for range timeoutsPerStep {
		change := st.Coordinator().ids.TimeOut(inputOf(st))
		if change == nil {
			return false, nil
		}
		if _, err := c.logChange(st, change); err != nil {
			return false, err
		}
		c.log.Node.Counts.Coordinators.Timeouts.Add(1)
		c.log.Node.Log.Warn("a transaction was aborted after its timeout", "transactional_id", change.Entry.ID, "user", change.Entry.User,
			"timeout", change.Entry.Timeout, "partitions", len(change.Targets))
	}
	return true, nil
}

// logChange makes a change of a transactional ID take effect. It appends one TXN record with the ID's new state and the
// markers for the transaction's partitions, starts delivering the markers, and updates the table. It returns the
// record's serial number, by which callers wait for that delivery. Only a change that sends BEGIN markers is subject to
// the limits on undelivered records.
func (c *Coordinator) logChange(st Locked, change *txnidstate.Change) (serial uint64, err error) {
	x, now := st.Transactions(), st.Now()
	r := txn.Record{Source: c.log.Topic.ID(), Outputs: markersOf(change)}
	if change.Entry != nil {
		r.Opcode, r.Input = protocol.ControlTxnID, change.Entry.AppendTo(nil)
	}
	// No limit and no full disk may keep a transaction open, because it holds back readers and retention. The limits
	// on BEGIN records also bound the END records.
	kind := appender.Request
	// A transaction that is under way must add the partitions of its offsets before it can commit.
	if change.Continues {
		kind = appender.State
	}
	switch {
	case change.End != nil:
		r.Serial, kind = x.RelayQueue.NextSerial(now), appender.State
	case len(r.Outputs) == 0:
		r.Serial = x.RelayQueue.NextSerial(now)
	default:
		r.Serial, err = x.Admit(&txn.Request{Outputs: r.Outputs}, now)
	}
	if err == nil {
		_, err = c.transactions.AppendDecision(st, kind, &r)
	}
	if err != nil {
		return 0, err
	}
	c.transactions.RelayOutputs(st, &r)
	if change.Entry != nil {
		t := st.Coordinator().ids
		t.Apply(change.Entry, &r)
		c.measure(t)
	}
	switch counts := &c.log.Node.Counts.Coordinators; {
	case change.End == nil:
	case change.End.Commit:
		counts.Commits.Add(1)
	default:
		counts.Aborts.Add(1)
	}
	return r.Serial, nil
}

// markersOf returns an output with the BEGIN or END record for each partition of a change.
func markersOf(c *txnidstate.Change) []txn.Output {
	var marker protocol.Frame
	if end := c.End; end != nil {
		marker = (&txn.End{Producer: txn.Producer(end.Producer), Commit: end.Commit, NextEpoch: end.NextEpoch}).Frame()
	} else {
		marker = (&txn.Begin{Producer: txn.Producer(c.Entry.Producer), Deadline: c.Entry.Deadline(), Owner: c.Entry.ID}).Frame()
	}
	outputs := make([]txn.Output, len(c.Targets))
	for i, to := range c.Targets {
		outputs[i] = txn.Output{Target: to, Frames: marker}
	}
	return outputs
}
