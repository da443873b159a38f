package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/group"
	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Transaction is a transaction of a TransactionalProducer. Its messages are stored at once, with their final offsets,
// but nobody reads them before it commits. If any of its calls or messages fails, Commit aborts it. It is safe for
// concurrent use.
type Transaction struct {
	// immutable
	p      *TransactionalProducer
	sender *Producer
	shared producer.Transaction // with the sender
	cancel context.CancelFunc   // ends shared.Context

	closed atomic.Bool   // Commit or Abort was called; set under mu
	sent   atomic.Uint64 // calls of Send and Async

	// guarded by TransactionalProducer.turn
	inDoubt bool  // a commit got no answer
	result  error // of Commit, once closed

	mu      sync.Mutex    // a leaf, except for the members' locks
	calls   int           // of Send and Async that are running
	quiet   chan struct{} // closed when the transaction is closed and no call is running
	failure error         // the first failure
	offsets map[groupPartition]uint64
	inputs  map[groupPartition]*group.Input
}

// groupPartition identifies a committed offset: that of one group in one partition.
type groupPartition struct {
	group string
	txn.Partition
}

func newTransaction(p *TransactionalProducer) *Transaction {
	t := &Transaction{p: p, sender: p.sender, quiet: make(chan struct{}),
		offsets: map[groupPartition]uint64{}, inputs: map[groupPartition]*group.Input{}}
	ctx, cancel := context.WithCancel(context.Background())
	t.shared, t.cancel = producer.Transaction{ID: p.id, Producer: p.producer, Context: ctx, Fail: t.fail}, cancel
	t.sender.engine.Begin(&t.shared)
	return t
}

func (t *Transaction) isOpen() bool { return !t.closed.Load() }

// Send is Producer.Send within the transaction. Messages cannot have an ID or a delay.
//
// Errors: also ErrTransactionEnded; the transaction's earlier failure; ErrProducerFenced; protocol.TransactionAborted
// after the timeout.
func (t *Transaction) Send(ctx context.Context, m Message) (ack Ack, err error) {
	if err := t.enter(&m); err != nil {
		return Ack{}, err
	}
	defer func() { t.leave(err) }()
	return t.sender.Send(ctx, m)
}

// Async is Producer.Async within the transaction; see Send. done may be nil, because Commit waits for the message and
// fails if that does.
func (t *Transaction) Async(m Message, done func(Ack, error)) (err error) {
	if err := t.enter(&m); err != nil {
		return err
	}
	defer func() { t.leave(err) }()
	return t.sender.Async(m, done)
}

// enter begins a call of Send or Async. It refuses the message if the transaction has ended or failed. Otherwise it
// counts the call, and Commit waits until leave has ended it.
func (t *Transaction) enter(m *Message) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isOpen() {
		return ErrTransactionEnded
	}
	if t.failure == nil && (m.ID != "" || m.Delay != 0 || !m.DeliverAt.IsZero()) {
		t.failure = &protocol.Error{Code: protocol.BadRequest, Detail: "a message of a transactional producer cannot have an ID or a delay"}
	}
	if t.failure == nil {
		t.calls++
		t.sent.Add(1)
	}
	return t.failure
}

// leave ends a call that enter began. err is the call's result, and a failure keeps the transaction from committing.
func (t *Transaction) leave(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failure == nil {
		t.failure = err
	}
	t.calls--
	if t.calls == 0 && !t.isOpen() {
		close(t.quiet) // Commit waits for the last call
	}
}

// fail keeps the transaction from committing.
func (t *Transaction) fail(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failure == nil {
		t.failure = err
	}
}

func (t *Transaction) failed() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failure
}

// Consume iterates over the records of a group's batch, in place of GroupBatch.Records, and makes them the
// transaction's input. Commit commits the group's offset after the last record that was yielded. After an abort the
// member gets the records again, so the loop over Batches can simply continue.
//
// Call it from the loop over Batches. Do not commit those partitions in another way while the transaction is open. If
// the member loses one of them first, Commit aborts with ErrFenced. The loop may break, and then commit. The record at
// the break comes again unless the transaction has sent a message since it was yielded.
func (t *Transaction) Consume(b *GroupBatch) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		in := t.inputOf(b.in())
		if in == nil {
			return
		}
		for rec := range in.Records(b.in(), t.isOpen, &t.sent) {
			if !yield((*Record)(rec)) {
				return
			}
		}
	}
}

// inputOf returns the record of what the transaction has consumed from the batch's partition, and starts one for the
// first batch there. It returns nil if the batch must be left alone: the transaction has ended, earlier records must
// come again first, or an error occurred, which also keeps the transaction from committing.
func (t *Transaction) inputOf(b *group.Batch) *group.Input {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isOpen() {
		return nil
	}
	at := groupPartition{b.Group(), txn.Partition{Topic: b.Topic(), Number: b.Partition()}}
	in, known := t.inputs[at]
	var err error
	if known {
		err = in.Check(b)
	} else {
		in, err = group.NewInput(b)
	}
	if err != nil {
		if t.failure == nil {
			t.failure = err
		}
		return nil
	}
	if in != nil {
		t.inputs[at] = in
	}
	return in
}

// CommitOffset makes Commit set the next offset that a group is to read in a partition. It is for programs that read
// the partition themselves. Commit aborts with protocol.Fenced if a member of the group owns it; members use Consume.
//
// Errors: BadName, ErrTransactionEnded.
func (t *Transaction) CommitOffset(group, topic string, partition uint32, offset uint64) error {
	if err := errors.Join(protocol.ValidGroup(group), protocol.ValidClientTopic(topic)); err != nil {
		t.fail(err)
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isOpen() {
		return ErrTransactionEnded
	}
	t.offsets[groupPartition{group, txn.Partition{Topic: topic, Number: partition}}] = offset
	return nil
}

// close refuses further messages and offsets. If no Send or Async is running, it signals quiet, for which Commit waits;
// otherwise the last such call does that.
func (t *Transaction) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed.CompareAndSwap(false, true) && t.calls == 0 {
		close(t.quiet)
	}
}

// Commit waits for the transaction's messages, and commits them together with its offsets. It returns nil when that is
// durable. After ErrTransactionAborted, nothing has taken effect. After protocol.UnknownOutcome, call Commit again to
// find out; Begin and Close complete it too. Otherwise, later calls return the same result.
func (t *Transaction) Commit(ctx context.Context) error {
	if err := t.p.takeTurn(ctx); err != nil {
		return err
	}
	defer t.p.endTurn()
	switch {
	case t.inDoubt && t.p.ended == nil:
		return t.decide(ctx)
	case !t.isOpen():
		return t.result
	}
	t.close()
	if err := t.prepare(ctx); err != nil {
		return t.abortAfter(ctx, err)
	}
	return t.decide(ctx)
}

// prepare is the first half of Commit. It waits for running calls of Send and Async, and then for all messages to be
// acknowledged, while it stores the group offsets in parallel. It returns the transaction's first failure, or nil if it
// can commit.
func (t *Transaction) prepare(ctx context.Context) error {
	select {
	case <-t.quiet:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := t.failed(); err != nil {
		return err
	}
	var storing sync.WaitGroup
	if len(t.offsets)+len(t.inputs) > 0 {
		storing.Go(func() { t.fail(t.storeOffsets(ctx)) })
	}
	t.fail(t.sender.engine.Drain(ctx))
	storing.Wait()
	return t.failed()
}

// storeOffsets sends the group offsets that are to be committed with the transaction: those from CommitOffset and the
// ends of what Consume has yielded. They are sent only now, each with one value, so that a late repeat of a request
// cannot replace a newer offset.
func (t *Transaction) storeOffsets(ctx context.Context) error {
	byGroup := map[string][]txn.Offset{}
	for at, offset := range t.offsets {
		byGroup[at.group] = append(byGroup[at.group], txn.Offset{Partition: at.Partition, Offset: offset})
	}
	stalls := map[*group.Input]error{}
	for at, in := range t.inputs {
		if stall := in.GiveBackUnhandled(t.sent.Load()); stall != nil {
			stalls[in] = stall
		}
		offset, consumed, err := in.Offset(ctx)
		if err != nil {
			return err
		}
		if consumed {
			byGroup[at.group] = append(byGroup[at.group], offset)
		}
	}
	for in, stall := range stalls {
		if len(byGroup) == 0 {
			return stall
		}
		in.WarnOfStall(stall) // an abort would undo the progress in the other partitions
	}
	for name, offsets := range byGroup {
		for items := range slices.Chunk(offsets, txn.MaxItems) {
			t.shared.Started.Store(true) // the coordinator may now know the transaction, so it must be told the outcome
			m := txn.Offsets{Producer: t.shared.Producer, Group: name, Items: items}
			_, _, err := t.sender.engine.CallCoordinator(ctx, protocol.OpTxnOffsets, t.p.id, m.AppendTo(nil))
			// FENCED is taken to mean that a consumed partition has a new owner. If the producer itself is fenced, the
			// abort finds that out.
			if errors.Is(err, protocol.Fenced) && len(t.inputs) > 0 {
				err = fmt.Errorf("%w (%w)", ErrFenced, err)
			}
			if err != nil {
				return fmt.Errorf("offsets of group %s: %w", name, err)
			}
		}
	}
	return nil
}

// decide asks the coordinator to commit a prepared transaction, and records one of three outcomes: committed, aborted,
// or in doubt because no answer came. A transaction in doubt is decided again later. The caller has the turn.
func (t *Transaction) decide(ctx context.Context) error {
	var unknown bool
	var err error
	// Ask only if the transaction has started, because the coordinator has never heard of an empty one.
	if t.shared.Started.Load() {
		unknown, err = t.p.end(ctx, true)
	}
	// Only this refusal shows that no earlier attempt has committed. After FENCED, one may have.
	doubt := (unknown || t.inDoubt) && !errors.Is(err, protocol.TransactionAborted)
	switch {
	case err == nil:
		t.inDoubt, t.result = false, nil
		t.cancel()
		for _, in := range t.inputs {
			in.Committed()
		}
	case doubt:
		t.result = fmt.Errorf("client: commit the transaction: %w", rpc.UnknownOutcome(err))
		t.cancel()
		for _, in := range t.inputs {
			in.Unknown(t.result)
		}
		// An ID that has expired has forgotten the outcome for good, and needs a new epoch as after an abort.
		t.p.owesAbort = errors.Is(err, protocol.UnknownTransaction)
		t.inDoubt = !t.p.owesAbort
	default:
		return t.abortAfter(ctx, err)
	}
	return t.result
}

// abortAfter aborts a transaction that cannot commit, and returns the result of Commit. The caller has the turn.
func (t *Transaction) abortAfter(ctx context.Context, cause error) error {
	t.discard(cause)
	if err := t.p.abortInBroker(ctx); errors.Is(err, ErrProducerFenced) { // after another error, Begin tries again
		t.result = &abortedError{t.p.ended}
	}
	return t.result
}

// discard is the client's half of an abort. It fails the buffered messages, makes group members deliver the consumed
// records again, and notes whether the coordinator must still be told; abortInBroker does that. The caller has called
// takeTurn.
func (t *Transaction) discard(cause error) {
	t.close()
	t.cancel()
	t.inDoubt, t.result = false, &abortedError{cause}
	t.sender.engine.Discard(ErrTransactionAborted) // the next transaction gets a new one, which no late answer can confuse
	// The coordinator answers an abort when earlier commits have taken effect, so that the program can read its offsets.
	t.p.owesAbort = t.shared.Started.Load() || t.p.committed
	for _, in := range t.inputs {
		in.Aborted()
	}
}

// Abort discards the transaction's messages and offsets. It may be deferred, because it has no effect after Commit. The
// transaction can never commit afterwards, even if Abort fails. Readers then wait until Abort is repeated, until the
// next Begin, or for the timeout. It returns ErrTransactionEnded if Commit has succeeded or has an unknown outcome.
func (t *Transaction) Abort(ctx context.Context) error {
	if err := t.p.takeTurn(ctx); err != nil {
		t.fail(err)
		return err
	}
	defer t.p.endTurn()
	switch {
	case t.isOpen():
		t.discard(ErrTransactionEnded)
		return t.p.abortInBroker(ctx)
	case !errors.Is(t.result, ErrTransactionAborted):
		return ErrTransactionEnded
	case t == t.p.last: // the broker may not have been told yet
		return t.p.abortInBroker(ctx)
	}
	return nil
}

// abortedError is ErrTransactionAborted with its cause.
type abortedError struct{ cause error }

func (e *abortedError) Error() string { return ErrTransactionAborted.Error() + ": " + e.cause.Error() }

// Is matches what the cause matches, except protocol.UnknownOutcome: it no longer matters whether a message was stored.
func (e *abortedError) Is(target error) bool {
	return target == ErrTransactionAborted || target != protocol.UnknownOutcome && errors.Is(e.cause, target)
}

func (e *abortedError) As(target any) bool { return errors.As(e.cause, target) }
