package txnid

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// plan decides a request.
type plan func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error)

// Init serves TXN_INIT, with which a producer takes over a transactional ID and gets its producer ID and epoch. An ID
// that is new to the coordinator must first find room. It returns only when the ID's earlier commits have reached their
// partitions, so that the producer does not repeat their work.
func (c *Coordinator) Init(ctx context.Context, id, user string, m *txn.Init) (*txn.Producer, error) {
	if err := c.awaitReplacedProducer(ctx, id); err != nil {
		return nil, err
	}
	d, err := c.decide(ctx, id, func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error) {
		change, err := t.Init(id, user, m, in)
		if _, known := t.Find(id); err == nil && !known {
			err = c.makeRoom(t, id, user, in.Now)
		}
		return change, err
	})
	if err == nil {
		err = c.awaitCommits(ctx, &d.before)
	}
	return &d.Producer, err
}

// awaitCommits waits until the partitions have the END records of the transactions that an ID has committed. After
// TXN_INIT or an abort, a program continues from its committed offsets or its own output, and would otherwise repeat
// the work of those transactions.
func (c *Coordinator) awaitCommits(ctx context.Context, e *txnidstate.Entry) error {
	st := c.host.Lock()
	serials := st.Transactions().RelayQueue.Commits(e.Producer.ID, e.Previous.ID) // the last epoch is followed by a new producer ID
	st.Unlock()
	for _, serial := range serials {
		if err := c.awaitArrival(ctx, serial); err != nil {
			return err
		}
	}
	return nil
}

// awaitReplacedProducer waits for an ID's earlier commits to reach their partitions, ahead of a request that may give
// the ID a new producer ID. That happens after its last epoch, a restore or a repair. The commits are found by producer
// ID, so if the usual wait after the change failed, a repeated request would no longer find them.
func (c *Coordinator) awaitReplacedProducer(ctx context.Context, id string) error {
	st, err := c.host.OpenAvailable()
	if err != nil {
		return err
	}
	e, _ := st.Coordinator().table().Find(id)
	st.Unlock()
	replaced := e.Previous.ID != 0 && e.Previous.ID != e.Producer.ID
	aboutToBeReplaced := e.Producer.Epoch >= txn.MaxEpoch || e.Cause == txnidstate.Interrupted
	if !replaced && !aboutToBeReplaced {
		return nil
	}
	return c.awaitCommits(ctx, &e)
}

// makeRoom checks that a new transactional ID fits within the table's limits and the memory budget. If it does not, an
// idle ID is forgotten in its place. Only if there is no such ID is the new one refused.
func (c *Coordinator) makeRoom(t *txnidstate.Table, id, user string, now int64) error {
	memory := c.log.Memory
	bytes, full := t.RoomFor(id, user)
	if full == nil && memory.Fits(budget.TransactionalIDs, bytes) {
		return nil
	}
	if c.evict(t, user, "", now) {
		return nil
	}
	if full != nil {
		return full
	}
	return memory.Admit(budget.TransactionalIDs, bytes)
}

// evict forgets one idle transactional ID before its retention has passed, to make room for a request of user, and
// reports whether it found one. The ID keep is never chosen. Only the node's first eviction is logged; a metric counts
// them all.
func (c *Coordinator) evict(t *txnidstate.Table, user, keep string, now int64) bool {
	if !t.Evict(user, keep, now) {
		return false
	}
	c.measure(t)
	if c.log.Node.Counts.Coordinators.Evictions.Add(1) == 1 {
		c.log.Node.Log.Warn("idle transactional IDs are forgotten early to make room for new ones", "user", user, "ids", t.Len()+1, "kept_at_least", txnidstate.MinRetention)
	}
	return true
}

// admitPartitions checks that the memory budget has room for the partitions that are added to an ID's transaction.
// While it has not, idle IDs are forgotten to make room, but only a limited number for one request.
func (c *Coordinator) admitPartitions(t *txnidstate.Table, id string, added int, now int64) error {
	memory, bytes := c.log.Memory, int64(added)*txnidstate.PartitionMemory
	// An ID is larger than a partition. The spare evictions cover other state that has grown since the budget was filled.
	const spareEvictions = 16
	e, _ := t.Find(id)
	for range added + spareEvictions {
		if memory.Fits(budget.TransactionalIDs, bytes) || !c.evict(t, e.User, id, now) {
			break
		}
	}
	return memory.Admit(budget.TransactionalIDs, bytes)
}

// Add serves TXN_ADD, with which a producer adds partitions to its transaction before it writes to them. targets are
// those partitions, with the IDs of their topics. It returns only when each has received its BEGIN marker, because a
// partition refuses the producer's messages until then.
func (c *Coordinator) Add(ctx context.Context, id string, m *txn.Add, targets []txn.Target) (*txn.Added, error) {
	d, err := c.decide(ctx, id, func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error) {
		change, err := t.Add(id, m, targets, in)
		if change != nil {
			err = c.admitPartitions(t, id, change.Added, in.Now)
		}
		return change, err
	})
	if err == nil {
		err = c.awaitArrival(ctx, d.record)
	}
	return &txn.Added{Serial: d.Serial}, err
}

// awaitArrival waits until the markers of the TXN record with that serial number have reached their partitions. If it
// has to give up, their delivery still goes on, so the error says that the outcome is unknown and that the request may
// be repeated.
func (c *Coordinator) awaitArrival(ctx context.Context, serial uint64) error {
	arrived := c.transactions.Arrival(serial)
	if arrived == nil {
		return nil
	}
	select {
	case <-arrived:
		if c.log.Gone() == nil { // a retired partition closes all channels
			return nil
		}
	case <-time.After(txncommit.ArrivalWait):
	case <-ctx.Done():
	}
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "a partition of the transaction has not answered the coordinator yet",
		Hint: "send the request again"}
}

// End serves TXN_END, which commits or aborts a producer's transaction. It returns once the decision is committed here,
// without waiting for the partitions to learn of it. After an abort the program starts again from its last commit, so
// an abort waits until the ID's earlier commits have reached their partitions.
func (c *Coordinator) End(ctx context.Context, id string, m *txn.EndRequest) (*txn.Producer, error) {
	if !m.Commit {
		if err := c.awaitReplacedProducer(ctx, id); err != nil {
			return nil, err
		}
	}
	d, err := c.decide(ctx, id, func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error) { return t.End(id, m, in) })
	if err == nil && !m.Commit {
		err = c.awaitCommits(ctx, &d.before)
	}
	return &d.Producer, err
}

// Targets returns the partitions of the transaction that a producer has open.
func (c *Coordinator) Targets(id string, producer txn.Producer) ([]txn.Target, error) {
	st, err := c.host.OpenAvailable()
	if err != nil {
		return nil, err
	}
	defer st.Unlock()
	return st.Coordinator().table().Targets(id, producer), nil
}

// AbortReplaced aborts a producer's open transaction if it includes the partition lost, whose topic has been replaced.
// The transaction's messages there are gone, so it must not commit.
func (c *Coordinator) AbortReplaced(ctx context.Context, id string, producer txn.Producer, lost txn.Target) error {
	_, err := c.decide(ctx, id, func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error) {
		return t.AbortReplaced(id, producer, lost, in), nil
	})
	return err
}

// Abort serves an operator's TXN_FORCE request that names no partition: it aborts the open transaction of a
// transactional ID in all its partitions.
func (c *Coordinator) Abort(ctx context.Context, id string, m *txn.Force) error {
	_, err := c.decide(ctx, id, func(t *txnidstate.Table, in txnidstate.Input) (*txnidstate.Change, error) { return t.Abort(id, m, in) })
	return err
}

// EndIn serves an operator's TXN_FORCE request for one partition, to, where a transaction has stayed open. It sends
// that partition an END marker, and waits for the marker to arrive.
func (c *Coordinator) EndIn(ctx context.Context, id string, m *txn.Force, to txn.Target) error {
	d, err := c.decideLocked(ctx, id, func(st Locked, t *txnidstate.Table) (*txnidstate.Change, error) {
		if _, err := st.Transactions().Admit(&txn.Request{Outputs: []txn.Output{{Target: to}}}, st.Now()); err != nil { // unlike other endings, nothing else bounds these
			return nil, err
		}
		return t.EndIn(id, m, to)
	})
	if err != nil {
		return err
	}
	return c.awaitArrival(ctx, d.record)
}

// List returns one page of this coordinator's transactional IDs, for TXN_LIST. It changes nothing, but goes through
// decide, which makes sure that the answer is committed and comes from the current leader.
func (c *Coordinator) List(ctx context.Context, m *txn.List) (page []txn.Status, more bool, err error) {
	_, err = c.decide(ctx, "", func(t *txnidstate.Table, _ txnidstate.Input) (*txnidstate.Change, error) {
		page, more = t.List(m)
		return nil, nil
	})
	return page, more, err
}

// Describe returns the state of one transactional ID, for TXN_DESCRIBE. It changes nothing, but goes through decide,
// which makes sure that the answer is committed and comes from the current leader.
func (c *Coordinator) Describe(ctx context.Context, id string, m *txn.Describe) (d *txn.Description, err error) {
	_, err = c.decide(ctx, id, func(t *txnidstate.Table, _ txnidstate.Input) (_ *txnidstate.Change, err error) {
		d, err = t.Describe(id, m)
		return nil, err
	})
	return d, err
}

// WillEnd tells a partition whether a transaction that is open there will get its END marker. It will if the
// coordinator still has the transaction open, or if the marker is on its way. Otherwise the coordinator has lost the
// transaction. id may be empty.
func (c *Coordinator) WillEnd(ctx context.Context, id string, producer txn.Producer, in txn.Target) (ends bool, err error) {
	_, err = c.decideLocked(ctx, id, func(st Locked, t *txnidstate.Table) (*txnidstate.Change, error) {
		ends = t.HasOpen(id, producer, in) || st.Transactions().RelayQueue.Ends(producer, in)
		return nil, nil
	})
	return ends, err
}

// decision is the state of an ID after a request.
type decision struct {
	txnidstate.Entry
	before txnidstate.Entry // the state that the request found; zero for a new ID
	record uint64           // the serial of the request's TXN record; 0 if it needed none
}

// decide logs the change that a request needs, and waits for its commit.
func (c *Coordinator) decide(ctx context.Context, id string, planned plan) (decision, error) {
	return c.decideLocked(ctx, id, func(st Locked, t *txnidstate.Table) (*txnidstate.Change, error) { return planned(t, inputOf(st)) })
}

// inputOf returns the time and the random number that a decision may need. Package txnidstate is a deterministic state
// machine, and gets neither by itself.
func inputOf(st Locked) txnidstate.Input {
	return txnidstate.Input{Now: st.Now(), Random: rand.Uint64()}
}

// decideLocked executes a request about a transactional ID. planned computes the change under the partition's lock, and
// decideLocked appends it and waits for its commit. Even a request that changes nothing waits, because its answer may
// rest on an earlier change that is not committed yet.
func (c *Coordinator) decideLocked(ctx context.Context, id string, planned func(Locked, *txnidstate.Table) (*txnidstate.Change, error)) (d decision, err error) {
	st, err := c.host.OpenAvailable()
	if err != nil {
		return d, err
	}
	t := st.Coordinator().table()
	d.before, _ = t.Find(id)
	change, err := planned(st, t)
	hasChange := err == nil && change != nil
	if hasChange {
		d.record, err = c.logChange(st, change)
	}
	d.Entry, _ = t.Find(id)
	decided := st.Transactions().Decided()
	st.Unlock()

	switch {
	case hasChange && err != nil:
		return d, err
	case hasChange:
		if err := c.log.AwaitCommit(ctx, decided); err != nil {
			return d, txncommit.Undecided(err)
		}
		return d, nil
	}
	// The answer comes from memory, which may be ahead of the commit, or be that of a former leader.
	if unsure := errors.Join(c.log.AwaitCommit(ctx, decided), c.log.Barrier(ctx)); unsure != nil {
		if !c.log.Replicated() {
			return d, txncommit.Undecided(unsure)
		}
		return d, &protocol.Error{Code: protocol.NotLeader, Detail: "the transaction coordinator has another leader"}
	}
	if errors.Is(err, protocol.Fenced) {
		c.log.Node.Counts.Coordinators.Fenced.Add(1)
	}
	return d, err
}

// FenceRestored aborts the open transactions of a restored coordinator, and fences all its producers. It returns the
// number of those transactions. Their markers are relayed when the broker runs.
func (c *Coordinator) FenceRestored(ctx context.Context) (aborted int, err error) {
	st, err := c.host.OpenAvailable()
	if err != nil {
		return 0, err
	}
	t := st.Coordinator().table()
	aborted = t.Open()
	for _, id := range t.IDs() {
		if _, err = c.logChange(st, t.FenceRestored(id, inputOf(st))); err != nil {
			break
		}
	}
	decided := st.Transactions().Decided()
	st.Unlock()
	if err != nil {
		return 0, err
	}
	return aborted, c.log.AwaitCommit(ctx, decided)
}
