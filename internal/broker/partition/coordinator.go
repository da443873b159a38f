package partition

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/txncoord"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
)

// Coordinator is a partition of txncall.Topic, seen as the coordinator of its transactional IDs. Package txncoord has
// the rules. Its methods return when what they report is committed. After an error other than protocol.UnknownOutcome,
// a request had no effect.
type Coordinator struct{ part *Partition }

// CoordinatorOf returns p as a coordinator.
func CoordinatorOf(p *Partition) Coordinator { return Coordinator{p} }

// plan decides a request. state.mu is held.
type plan func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error)

// Init serves TXN_INIT. It waits for the ID's earlier commits to arrive.
func (c Coordinator) Init(ctx context.Context, id, user string, m *txncall.Init) (*txncall.Producer, error) {
	if err := c.awaitReplacedProducer(ctx, id); err != nil {
		return nil, err
	}
	d, err := c.decide(ctx, id, func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error) {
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
func (c Coordinator) awaitCommits(ctx context.Context, e *txncoord.Entry) error {
	p := c.part
	p.lockState()
	serials := p.transactions.outbox.Commits(e.Producer.ID, e.Previous.ID) // the last epoch is followed by a new producer ID
	p.unlockState()
	for _, serial := range serials {
		if err := c.awaitArrival(ctx, serial); err != nil {
			return err
		}
	}
	return nil
}

// awaitReplacedProducer is awaitCommits ahead of a change that can make an ID forget a producer ID, after its last epoch,
// a restore or a repair. If the wait after that change failed, a repeated request would not find those commits.
func (c Coordinator) awaitReplacedProducer(ctx context.Context, id string) error {
	p := c.part
	if _, err := p.openServed(); err != nil {
		return err
	}
	e, _ := p.coordinator.table().Find(id)
	p.unlockState()
	replaced := e.Previous.ID != 0 && e.Previous.ID != e.Producer.ID
	aboutToBeReplaced := e.Producer.Epoch >= txncall.MaxEpoch || e.Cause == txncoord.Interrupted
	if !replaced && !aboutToBeReplaced {
		return nil
	}
	return c.awaitCommits(ctx, &e)
}

// makeRoom admits a new ID, if need be in the place of an idle one. state.mu is held.
func (c Coordinator) makeRoom(t *txncoord.Table, id, user string, now int64) error {
	memory := c.part.memory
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

// evict forgets an idle ID other than keep for a user, and reports whether it could. state.mu is held.
func (c Coordinator) evict(t *txncoord.Table, user, keep string, now int64) bool {
	p := c.part
	if !t.Evict(user, keep, now) {
		return false
	}
	p.measureCoordinator()
	if p.rt.Counts.Coordinators.Evictions.Add(1) == 1 {
		p.rt.Log.Warn("idle transactional IDs are forgotten early to make room for new ones", "user", user, "ids", t.Len()+1, "kept_at_least", txncoord.MinRetention)
	}
	return true
}

// admitPartitions admits new partitions of an ID's transaction, if need be in the place of idle IDs. state.mu is held.
func (c Coordinator) admitPartitions(t *txncoord.Table, id string, added int, now int64) error {
	memory, bytes := c.part.memory, int64(added)*txncoord.PartitionMemory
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

// Add serves TXN_ADD for the partitions of m, whose topics have the IDs in targets.
func (c Coordinator) Add(ctx context.Context, id string, m *txncall.Add, targets []txn.Target) (*txncall.Added, error) {
	d, err := c.decide(ctx, id, func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error) {
		change, err := t.Add(id, m, targets, in)
		if change != nil {
			err = c.admitPartitions(t, id, change.Added, in.Now)
		}
		return change, err
	})
	if err == nil {
		err = c.awaitArrival(ctx, d.record)
	}
	return &txncall.Added{Serial: d.Serial}, err
}

// awaitArrival waits until the shares of a TXN record have arrived. The relay goes on after an error, so its outcome
// is unknown.
func (c Coordinator) awaitArrival(ctx context.Context, serial uint64) error {
	p := c.part
	p.lockState()
	arrived := p.transactions.arrival(serial)
	p.unlockState()
	if arrived == nil {
		return nil
	}
	select {
	case <-arrived:
		if p.Gone() == nil { // a retired partition closes all channels
			return nil
		}
	case <-time.After(arrivalWait):
	case <-ctx.Done():
	}
	return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "a partition of the transaction has not answered the coordinator yet",
		Hint: "send the request again"}
}

// End serves TXN_END. It does not wait for its own END records to arrive, but an abort waits for the ID's earlier commits.
func (c Coordinator) End(ctx context.Context, id string, m *txncall.End) (*txncall.Producer, error) {
	if !m.Commit {
		if err := c.awaitReplacedProducer(ctx, id); err != nil {
			return nil, err
		}
	}
	d, err := c.decide(ctx, id, func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error) { return t.End(id, m, in) })
	if err == nil && !m.Commit {
		err = c.awaitCommits(ctx, &d.before)
	}
	return &d.Producer, err
}

// Targets returns the partitions of the transaction that a producer has open.
func (c Coordinator) Targets(id string, producer txncall.Producer) ([]txn.Target, error) {
	p := c.part
	if _, err := p.openServed(); err != nil {
		return nil, err
	}
	defer p.unlockState()
	return p.coordinator.table().Targets(id, producer), nil
}

// AbortReplaced aborts a producer's open transaction, if it has the partition lost.
func (c Coordinator) AbortReplaced(ctx context.Context, id string, producer txncall.Producer, lost txn.Target) error {
	_, err := c.decide(ctx, id, func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error) {
		return t.AbortReplaced(id, producer, lost, in), nil
	})
	return err
}

// Abort serves a TXN_FORCE without a partition.
func (c Coordinator) Abort(ctx context.Context, id string, m *txncall.Force) error {
	_, err := c.decide(ctx, id, func(t *txncoord.Table, in txncoord.Input) (*txncoord.Change, error) { return t.Abort(id, m, in) })
	return err
}

// EndIn serves a TXN_FORCE for the partition to.
func (c Coordinator) EndIn(ctx context.Context, id string, m *txncall.Force, to txn.Target) error {
	d, err := c.decide(ctx, id, func(t *txncoord.Table, _ txncoord.Input) (*txncoord.Change, error) {
		if _, err := c.part.admitMarkers([]txn.Share{{Target: to}}); err != nil { // unlike other endings, nothing else bounds these
			return nil, err
		}
		return t.EndIn(id, m, to)
	})
	if err != nil {
		return err
	}
	return c.awaitArrival(ctx, d.record)
}

// List serves TXN_LIST for this coordinator.
func (c Coordinator) List(ctx context.Context, m *txncall.List) (page []txncall.Status, more bool, err error) {
	_, err = c.decide(ctx, "", func(t *txncoord.Table, _ txncoord.Input) (*txncoord.Change, error) {
		page, more = t.List(m)
		return nil, nil
	})
	return page, more, err
}

// Describe serves TXN_DESCRIBE.
func (c Coordinator) Describe(ctx context.Context, id string, m *txncall.Describe) (d *txncall.Description, err error) {
	_, err = c.decide(ctx, id, func(t *txncoord.Table, _ txncoord.Input) (_ *txncoord.Change, err error) {
		d, err = t.Describe(id, m)
		return nil, err
	})
	return d, err
}

// WillEnd reports whether a partition will get a TXN_END record for a producer's transaction. id may be empty.
func (c Coordinator) WillEnd(ctx context.Context, id string, producer txn.Producer, in txn.Target) (ends bool, err error) {
	_, err = c.decide(ctx, id, func(t *txncoord.Table, _ txncoord.Input) (*txncoord.Change, error) {
		ends = t.HasOpen(id, producer, in) || c.part.transactions.outbox.Ends(producer, in)
		return nil, nil
	})
	return ends, err
}

// decision is the state of an ID after a request.
type decision struct {
	txncoord.Entry
	before txncoord.Entry // the state that the request found; zero for a new ID
	record uint64         // the serial of the request's TXN record; 0 if it needed none
}

// decide logs the change that a request needs, and waits for its commit.
func (c Coordinator) decide(ctx context.Context, id string, planned plan) (d decision, err error) {
	p := c.part
	st, err := p.openServed()
	if err != nil {
		return d, err
	}
	t := p.coordinator.table()
	d.before, _ = t.Find(id)
	change, err := planned(t, txncoord.Input{Now: st.now, Random: rand.Uint64()})
	logs := err == nil && change != nil
	if logs {
		d.record, err = p.logChange(change)
	}
	d.Entry, _ = t.Find(id)
	decided := p.transactions.decided
	p.unlockState()

	switch {
	case logs && err != nil:
		return d, err
	case logs:
		if err := p.served.AwaitCommit(ctx, decided); err != nil {
			return d, undecided(err)
		}
		return d, nil
	}
	// The answer comes from memory, which may be ahead of the commit, or be that of a former leader.
	if unsure := errors.Join(p.served.AwaitCommit(ctx, decided), p.Barrier(ctx)); unsure != nil {
		if !p.Replicated() {
			return d, undecided(unsure)
		}
		return d, &protocol.Error{Code: protocol.NotLeader, Detail: "the transaction coordinator has another leader"}
	}
	if errors.Is(err, protocol.Fenced) {
		p.rt.Counts.Coordinators.Fenced.Add(1)
	}
	return d, err
}
