package txnidstate

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// noEpoch is an epoch that no producer has. Stored as the previous epoch, it marks a producer ID whose commits TXN_INIT
// waits for.
const noEpoch = txn.MaxEpoch + 1

// Input is what a plan needs besides its request.
type Input struct {
	Now    int64  // ns since 1970
	Random uint64 // becomes the producer ID, if a new one is needed
}

// newProducer returns epoch 0 of a new producer ID.
func (in Input) newProducer() txn.Producer {
	return txn.Producer{ID: txnstate.NewProducerID(in.Random)}
}

// Change is what a request makes the coordinator log. The methods that plan one return nil if the request needs none,
// because it repeats an earlier one.
type Change struct {
	Entry   *Entry       // the ID's new state; nil if that stays as it is
	Targets []txn.Target // the partitions that get a record, which is BEGIN unless End is set
	End     *Ending

	Added     int  // how many of the targets are new to the transaction
	Continues bool // the BEGIN records belong to a transaction that was open before
}

// Ending is the content of END records.
type Ending struct {
	Producer  txn.Producer
	Commit    bool
	NextEpoch uint16 // the lowest one that the partitions accept from that producer ID afterwards
}

// Init plans TXN_INIT, with which a producer takes a transactional ID. An unknown ID gets a new producer ID; the caller
// has made room for it. For a known one, any open transaction is aborted and the epoch rises, which fences the earlier
// producer. The repeat of a request that has succeeded gets no change and no error.
//
// Errors: BadRequest, Fenced.
func (t *Table) Init(id, user string, m *txn.Init, in Input) (*Change, error) {
	if err := txn.CheckTimeout(m.Timeout); err != nil {
		return nil, err
	}
	h := t.byID[id]
	newProcess := m.Producer == txn.Producer{} // a producer that has just started has no ID and epoch yet
	var c *Change
	switch {
	case h == nil:
		c = &Change{Entry: &Entry{Status: txn.Status{ID: id, Producer: in.newProducer(), Changed: in.Now}}}
	case newProcess && m.Instance != 0 && m.Instance == h.Instance, h.mayHaveMissed(m.Producer):
		// The request is a repeat: this process already has the ID, or may have missed the reply that raised its epoch.
		return nil, nil
	case newProcess, h.checkHolder(m.Producer) == nil:
		c = h.finish(txn.Aborted, in.Now)
		c.raiseEpoch(Initialized, in)
	default:
		return nil, h.checkHolder(m.Producer)
	}
	e := c.Entry
	e.State, e.User, e.Timeout, e.Previous = txn.Empty, user, m.Timeout, m.Producer
	if newProcess {
		e.Instance = m.Instance // to recognize a repeat of this request
	}
	return c, nil
}

// Add plans TXN_ADD for the partitions of m, whose topics have the IDs in targets. A partition that the transaction has
// already gets another BEGIN, because a failover may have lost the first.
//
// Errors: UnknownTransaction, Fenced, TransactionAborted, TransactionState, TooLarge, Throttled, Quota.
func (t *Table) Add(id string, m *txn.Add, targets []txn.Target, in Input) (*Change, error) {
	h := t.byID[id]
	if h == nil {
		return nil, Unknown(id)
	}
	if err := h.checkHolder(m.Producer); err != nil {
		return nil, err
	}
	open := h.State == txn.Open
	// A request with Verify only confirms partitions, and must not begin a transaction.
	if m.Verify && !open {
		return nil, h.wrongState("no transaction is open")
	}
	var distinct []txn.Target
	added := 0
	for _, to := range targets {
		if slices.Contains(distinct, to) {
			continue
		}
		distinct = append(distinct, to)
		if h.has[to] {
			continue
		}
		// If the transaction has the name under another topic ID, the topic was created again.
		if m.Verify && !h.hasName(to) {
			return nil, h.wrongState("%s/%d was not added to the open transaction", to.Topic, to.Partition)
		}
		added++
	}
	if open && len(distinct) == 0 {
		return nil, nil
	}
	if err := t.checkRoom(h, added); err != nil {
		return nil, err
	}
	e := h.Entry
	e.Changed = in.Now
	if !open {
		e.State, e.Began = txn.Open, in.Now
		e.Serial++
	}
	return &Change{Entry: &e, Targets: distinct, Added: added, Continues: open}, nil
}

// hasName reports whether the open transaction has a partition with the topic name and number of to, even if under
// another topic ID.
func (h *holder) hasName(to txn.Target) bool {
	return slices.ContainsFunc(h.targets, func(t txn.Target) bool { return t.Topic == to.Topic && t.Partition == to.Partition })
}

// checkRoom refuses to add that many partitions to the transaction of h if it would exceed the limit of one
// transaction, or its user's share of the coordinator's limit. In the second case a transaction without partitions can
// wait and retry. One that has some is told to abort, because such transactions could all wait for each other.
func (t *Table) checkRoom(h *holder, added int) error {
	if n := len(h.targets) + added; n > MaxPartitions {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "partitions of a transaction", Actual: uint64(n), Limit: MaxPartitions,
			Setting: "transaction_partitions", Hint: "split it into several transactions"}
	}
	limit := MaxOpenPartitions - headroom(h.User, h.usage.partitions)
	if n := t.partitions + added; added > 0 && n > limit {
		refusal := &protocol.Error{Code: protocol.Throttled, Detail: "partitions of a coordinator's open transactions", Actual: uint64(n),
			Limit: uint64(limit), Setting: "transaction_open_partitions"}
		if len(h.targets) > 0 { // those that hold the room could all wait for each other
			refusal.Code, refusal.Hint = protocol.Quota, "abort the transaction, and begin it again"
		}
		return refusal
	}
	return nil
}

// End plans TXN_END, which commits or aborts the open transaction of an ID. It returns no change and no error for the
// repeat of a request that has succeeded.
//
// Errors: UnknownTransaction, Fenced, TransactionAborted, TransactionState.
func (t *Table) End(id string, m *txn.EndRequest, in Input) (*Change, error) {
	h := t.byID[id]
	if h == nil {
		return nil, Unknown(id)
	}
	// A request with the previous epoch may be the repeat of one that has raised the epoch.
	if m.RaiseEpoch && h.mayHaveMissed(m.Producer) {
		return nil, h.checkEndedEpoch(m)
	}
	if err := h.checkHolder(m.Producer); err != nil {
		return nil, err
	}
	if m.Serial != 0 && m.Serial != h.Serial { // a late request must not end a later transaction
		return nil, h.wrongState("the request is for transaction %d, and the latest is %d", m.Serial, h.Serial)
	}
	wanted := outcome(m.Commit)
	switch {
	// This is the usual case: the open transaction ends below.
	case h.State == txn.Open:
	// An abort raises the epoch even without an open transaction, which stops a TXN_ADD that is still on its way.
	case m.RaiseEpoch && !m.Commit:
	// The transaction has already ended that way, so the request is a repeat.
	case !m.RaiseEpoch && h.State == wanted:
		return nil, nil
	case m.RaiseEpoch, h.State == txn.Empty:
		return nil, h.wrongState("no transaction is open")
	default:
		return nil, h.wrongState("the transaction was %s", h.State)
	}
	c := h.finish(wanted, in.Now)
	switch {
	case m.RaiseEpoch && m.Commit:
		c.raiseEpoch(Committed, in)
	case m.RaiseEpoch:
		c.raiseEpoch(Aborted, in)
	}
	return c, nil
}

// checkEndedEpoch answers a TXN_END that has the ID's previous epoch, and so may be the repeat of the request that
// ended that epoch. It returns nil if the transaction has ended the way the request asks. Otherwise the error says how
// it ended, or that the producer is fenced.
func (h *holder) checkEndedEpoch(m *txn.EndRequest) error {
	switch {
	case h.Cause == Initialized: // a TXN_INIT has ended the epoch, so this is no repeat
		return h.checkHolder(m.Producer)
	case m.Commit == (h.Cause == Committed):
		return nil
	case h.Cause == Committed, h.Cause == Aborted:
		return h.wrongState("the transaction was %s", outcome(h.Cause == Committed))
	}
	return h.checkHolder(m.Producer)
}

// TimeOut plans the abort of the open transaction with the earliest deadline, if that has passed, and otherwise returns
// nil. It also raises the epoch, so that the producer cannot go on with the aborted transaction.
func (t *Table) TimeOut(in Input) *Change {
	if t.Next() > in.Now {
		return nil
	}
	c := t.open[0].finish(txn.Aborted, in.Now)
	c.raiseEpoch(TimedOut, in)
	return c
}

// Abort plans a TXN_FORCE without a partition, with which an operator aborts a whole open transaction. The epoch rises,
// so that the producer cannot go on with it. A repeat gets no change and no error.
//
// Errors: BadRequest, UnknownTransaction, TransactionState.
func (t *Table) Abort(id string, m *txn.Force, in Input) (*Change, error) {
	h := t.byID[id]
	switch {
	case m.Commit:
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "only its producer can commit an open transaction, because messages may still be missing"}
	case h == nil:
		return nil, Unknown(id)
	case m.Serial != h.Serial:
		return nil, h.wrongState("the request is for transaction %d, and the latest is %d", m.Serial, h.Serial)
	case h.State == txn.Aborted:
		return nil, nil
	case h.State != txn.Open:
		return nil, h.wrongState("no transaction is open")
	}
	c := h.finish(txn.Aborted, in.Now)
	c.raiseEpoch(Forced, in)
	return c, nil
}

// Targets returns a copy of the partitions of the transaction that a producer has open.
func (t *Table) Targets(id string, p txn.Producer) []txn.Target {
	if h := t.byID[id]; h != nil && h.checkHolder(p) == nil {
		return slices.Clone(h.targets)
	}
	return nil
}

// AbortReplaced plans the abort of a producer's open transaction after the topic of one of its partitions (lost) was
// replaced by another with the same name. It returns nil if the transaction has ended meanwhile.
func (t *Table) AbortReplaced(id string, p txn.Producer, lost txn.Target, in Input) *Change {
	h := t.byID[id]
	if h == nil || h.checkHolder(p) != nil || !h.has[lost] {
		return nil
	}
	c := h.finish(txn.Aborted, in.Now)
	c.raiseEpoch(Replaced, in)
	return c
}

// EndIn plans a TXN_FORCE for the one partition to, with which an operator ends a transaction that was left open there
// after a loss of records. It only sends that partition an END record, and leaves the ID's state as it is. It refuses
// an outcome that contradicts what the coordinator knows.
//
// Errors: TransactionState.
func (t *Table) EndIn(id string, m *txn.Force, to txn.Target) (*Change, error) {
	if h := t.byID[id]; h != nil {
		producer := txn.Producer{ID: m.Producer.ID, Epoch: txnstate.OriginalEpoch(m.Producer.Epoch)}
		if h.State == txn.Open && h.Producer == producer {
			return nil, h.wrongState("the transaction is still open, so it can only be aborted as a whole")
		}
		// Without RaiseEpoch an epoch has many transactions, and only these two causes prove that it had one.
		known := h.wasHeldBy(producer) && (h.Cause == Committed || h.Cause == Aborted)
		if known && m.Commit != (h.Cause == Committed) {
			return nil, h.wrongState("the transaction was %s", outcome(h.Cause == Committed))
		}
	}
	return &Change{Targets: []txn.Target{to}, End: &Ending{Producer: m.Producer, Commit: m.Commit, NextEpoch: m.Producer.Epoch}}, nil
}

// finish returns the change that gives the ID a final state, and ends its open transaction if it has one.
func (h *holder) finish(state txn.State, now int64) *Change {
	e := h.Entry
	e.State, e.Changed = state, now
	c := &Change{Entry: &e, Targets: h.targets}
	if h.State == txn.Open {
		c.End = &Ending{Producer: h.Producer, Commit: state == txn.Committed, NextEpoch: h.Producer.Epoch}
	}
	return c
}

// raiseEpoch adds the fencing of the ID's current epoch to a change, and records the cause. After the last possible
// epoch, the ID gets a new producer ID instead. It also gets one after a loss of records, because a running producer
// may then hold any later epoch.
func (c *Change) raiseEpoch(cause Cause, in Input) {
	e := c.Entry
	interrupted := e.Cause == Interrupted
	e.Previous, e.Cause = e.Producer, cause
	e.Producer.Epoch++
	if c.End != nil {
		c.End.NextEpoch = e.Producer.Epoch
	}
	if interrupted {
		e.Previous.Epoch = noEpoch // so that no request counts as a repeat from the previous holder
	}
	if interrupted || e.Producer.Epoch > txn.MaxEpoch {
		e.Producer = in.newProducer()
	}
}
