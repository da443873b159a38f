package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

var (
	// ErrProducerFenced means that a newer TransactionalProducer has taken over the transactional ID. The old one can only
	// be closed. It matches protocol.Fenced.
	ErrProducerFenced = producer.ErrProducerFenced

	// ErrTransactionAborted means that none of a transaction's messages and offsets have taken effect, or ever will. It is
	// wrapped together with the cause.
	ErrTransactionAborted = errors.New("client: the transaction was aborted")

	// ErrTransactionEnded is returned for a Transaction that is used after Commit or Abort.
	ErrTransactionEnded = errors.New("client: the transaction has ended")
)

// defaultTransactionTimeout is that of Kafka's producers.
const defaultTransactionTimeout = time.Minute

// TransactionTimeout sets how long after its first message or offset the broker aborts a transaction of a
// TransactionalProducer. The default is 1 minute.
func TransactionTimeout(d time.Duration) ProducerOption {
	return func(c *producerConfig) error {
		c.TransactionTimeout = d
		return txn.CheckTimeout(d)
	}
}

// TransactionalProducer publishes messages and commits a group's offsets in transactions of any size, one at a time.
//
//	tx, err := p.Begin(ctx)
//	for _, m := range messages {
//		tx.Async(m, nil) // Commit reports any failure
//	}
//	err = tx.Commit(ctx)
//
// An open transaction delays all readers of the partitions that it has written to. Producer.SendAtomic does not, so
// prefer that for up to 4 MiB from one input partition.
//
// It is safe for concurrent use. Its methods and those of its transactions must not be called from a callback of Async.
type TransactionalProducer struct {
	// immutable
	c   *Client
	id  string
	cfg producerConfig

	turn chan struct{} // capacity 1: full during Begin, Commit, Abort and Close, which may wait for the broker

	// guarded by turn
	sender    *Producer
	producer  txn.Producer
	last      *Transaction // nil before the first
	owesAbort bool         // the coordinator may still have the last transaction open
	committed bool         // the coordinator's last decision was a commit, which its partitions may not have yet
	ended     error        // ErrClosed or ErrProducerFenced
}

// NewTransactionalProducer takes over a transactional ID of 1 to 255 bytes. When it returns, earlier producers with the
// ID are fenced, and a transaction that they left open is aborted. So give each instance of a program an ID of its own,
// which it keeps across restarts.
//
// The options are TransactionTimeout and those of NewProducer, except ProducerName, Unnumbered and NoRetry.
func (c *Client) NewTransactionalProducer(ctx context.Context, id string, opts ...ProducerOption) (*TransactionalProducer, error) {
	cfg, err := newProducerConfig(opts)
	if err = errors.Join(err, txn.ValidID(id)); err != nil {
		return nil, err
	}
	if cfg.Name != "" || !cfg.Numbered() {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "a transactional producer cannot have the options ProducerName, Unnumbered and NoRetry"}
	}
	cfg.Transactional, cfg.Level = true, protocol.LevelDurable
	cfg.TransactionTimeout = cmp.Or(cfg.TransactionTimeout, defaultTransactionTimeout)
	p := &TransactionalProducer{c: c, id: id, cfg: cfg, turn: make(chan struct{}, 1)}
	if p.sender, err = c.newProducer(cfg); err != nil {
		return nil, err
	}
	if err := p.initialize(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("client: initialize the transactional ID %q: %w", id, err), p.sender.Close(ctx))
	}
	return p, nil
}

// initialize asks the transaction coordinator for a producer ID and a new epoch. The first call fences earlier
// processes with the transactional ID. Later calls name the producer's current epoch, and do not take the ID back from
// a successor.
func (p *TransactionalProducer) initialize(ctx context.Context) error {
	m := txn.Init{Timeout: p.cfg.TransactionTimeout, Instance: producer.RandomID(), Producer: p.producer}
	reply, _, err := p.sender.engine.CallCoordinator(ctx, protocol.OpTxnInit, p.id, m.AppendTo(nil))
	if err != nil {
		return err
	}
	return p.producer.Decode(reply)
}

// takeTurn locks the producer for one call of Begin, Commit, Abort or Close. The lock is a channel, so that the wait
// can end with ctx. The caller must call endTurn unless takeTurn fails.
func (p *TransactionalProducer) takeTurn(ctx context.Context) error {
	select {
	case p.turn <- struct{}{}: // a free turn is taken even if ctx has ended, so that the caller can give up its transaction
		return nil
	default:
	}
	select {
	case p.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *TransactionalProducer) endTurn() { <-p.turn }

// Begin starts a transaction. It fails with BadRequest while another one is open.
func (p *TransactionalProducer) Begin(ctx context.Context) (*Transaction, error) {
	if err := p.takeTurn(ctx); err != nil {
		return nil, err
	}
	defer p.endTurn()
	if p.ended == nil && p.last != nil && p.last.isOpen() {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "the producer's last transaction is still open", Hint: "commit or abort it first"}
	}
	if err := p.completeLast(ctx); err != nil {
		return nil, err
	}
	if p.sender.engine.IsClosing() { // an abort has discarded it
		sender, err := p.c.newProducer(p.cfg)
		if err != nil {
			return nil, err
		}
		p.sender = sender
	}
	p.last = newTransaction(p)
	return p.last, nil
}

// completeLast finishes the previous transaction before the next one begins or the producer closes. A commit that got
// no answer is sent again, and so is an abort that the coordinator may not have. The answer has the epoch for the next
// transaction.
func (p *TransactionalProducer) completeLast(ctx context.Context) error {
	if p.ended == nil && p.last != nil && p.last.inDoubt {
		if err := p.last.decide(ctx); p.last.inDoubt {
			return err
		}
	}
	if p.ended != nil {
		return p.ended
	}
	return p.abortInBroker(ctx)
}

// end asks the coordinator to commit or abort the open transaction, and takes the epoch of the next one from the reply.
// unknown reports that the request may have taken effect despite the error, which includes a failure inside the
// coordinator.
func (p *TransactionalProducer) end(ctx context.Context, commit bool) (unknown bool, err error) {
	m := txn.EndRequest{Producer: p.producer, Commit: commit, RaiseEpoch: true}
	reply, unknown, err := p.sender.engine.CallCoordinator(ctx, protocol.OpTxnEnd, p.id, m.AppendTo(nil))
	if err != nil {
		unknown = unknown || errors.Is(err, protocol.Internal) || errors.Is(err, protocol.StorageFailed)
		return unknown, p.noteFenced(err)
	}
	var next txn.Producer
	if err := next.Decode(reply); err != nil {
		return true, err
	}
	p.producer, p.committed = next, commit
	return false, nil
}

// noteFenced ends the producer if the coordinator has refused it with FENCED, and returns the error to report.
func (p *TransactionalProducer) noteFenced(err error) error {
	if err = producer.AsProducerFenced(err); errors.Is(err, ErrProducerFenced) {
		p.ended = err
	}
	return err
}

// abortInBroker sends the abort of the last transaction, if the coordinator may still have that transaction open.
func (p *TransactionalProducer) abortInBroker(ctx context.Context) error {
	if !p.owesAbort || p.ended != nil {
		return nil
	}
	_, err := p.end(ctx, false)
	if errors.Is(err, protocol.UnknownTransaction) { // the ID has expired while the producer was idle
		err = p.noteFenced(p.initialize(ctx))
	}
	if err != nil {
		return fmt.Errorf("client: abort the transaction: %w", err)
	}
	p.owesAbort = false
	return nil
}

// Close aborts the open transaction, if there is one, and ends the producer.
func (p *TransactionalProducer) Close(ctx context.Context) error {
	if err := p.takeTurn(ctx); err != nil {
		return err
	}
	defer p.endTurn()
	if p.last != nil && p.last.isOpen() {
		p.last.discard(ErrClosed)
	}
	var err error
	if p.ended == nil {
		err = p.completeLast(ctx)
	}
	p.ended = ErrClosed
	p.sender.engine.Discard(ErrClosed)
	return err
}
