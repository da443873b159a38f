package producer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file has what the pipelines of a TransactionalProducer's sender do differently. Before its first run in a
// transaction, a pipeline has the coordinator add its partition. Its sequence then starts at 0, because each transaction
// has an epoch of its own.

// ErrProducerFenced is client.ErrProducerFenced.
var ErrProducerFenced = fmt.Errorf("client: a newer producer has the transactional ID: %w", protocol.Fenced)

// Transaction is what the pipelines know of a client.Transaction.
type Transaction struct {
	// immutable
	ID       string // the transactional ID
	Producer txn.Producer
	Context  context.Context // of its TXN_ADD requests; ends with the transaction
	Fail     func(error)     // keeps it from committing; called with Producer.mu held

	Started atomic.Bool // the coordinator may know of it

	// guarded by Producer.mu
	used    []*pipeline // the pipelines that have asked to join the transaction
	waiting []*pipeline // the pipelines for which no TXN_ADD has been sent yet
}

// membership is a pipeline's part in the open transaction. It is guarded by Producer.mu.
type membership uint8

const (
	notAdded membership = iota
	adding
	added
)

// errRenumbered fails a transaction whose sequence in a partition is broken. Only the coordinator starts a new epoch.
var errRenumbered = &protocol.Error{Code: protocol.OutOfSequence,
	Detail: "a partition does not have the transaction's earlier messages; its topic may have been deleted and created again"}

// Begin makes later messages part of the transaction t. Each transaction has its own epoch, so the partitions that the
// previous one used must be added again, and their sequence numbers restart. All messages of the previous one have been
// acknowledged.
func (p *Producer) Begin(t *Transaction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := p.transaction; last != nil {
		for _, l := range last.used {
			l.membership = notAdded
			l.num = numbering{enabled: l.num.enabled, runOrdinal: l.num.runOrdinal}
			l.initPending = false
		}
	}
	p.transaction = t
}

// awaitsTransaction reports whether the partition must be added before a run is sent. The caller holds mu.
func (l *pipeline) awaitsTransaction() bool { return l.p.cfg.Transactional && l.membership != added }

// requestAdd asks the coordinator to add the pipeline's partition to the open transaction, as soon as a run is ready
// for that partition. The partition refuses transactional runs until then. The caller holds mu.
func (l *pipeline) requestAdd() {
	if l.membership == adding || l.paused || l.empty() || l.inFlight.Len() > 0 {
		return
	}
	t := l.p.transaction
	l.membership = adding
	if !l.num.initialized { // the partition's first use in this transaction, which supplies the ID and epoch
		l.num.initialized, l.num.id, l.num.epoch = true, t.Producer.ID, t.Producer.Epoch
		t.used = append(t.used, l)
	}
	t.Started.Store(true) // the coordinator may now know the transaction, so it must be told the outcome
	t.waiting = append(t.waiting, l)
	if len(t.waiting) == 1 { // the partitions that follow before the goroutine runs share its request
		go l.p.addToTransaction(t)
	}
}

// addToTransaction asks the coordinator to add the partitions that have messages waiting to the transaction, with as few
// TXN_ADD requests as possible. A partition accepts the transaction's messages only after that. Their pipelines then
// send, or fail their messages if the request was refused.
func (p *Producer) addToTransaction(t *Transaction) {
	p.mu.Lock()
	waiting := t.waiting
	t.waiting = nil
	p.mu.Unlock()
	for pipelines := range slices.Chunk(waiting, txn.MaxItems) {
		m := txn.Add{Producer: t.Producer}
		for _, l := range pipelines {
			m.Partitions = append(m.Partitions, txn.Partition{Topic: l.topic.name, Number: l.partition})
		}
		_, _, err := p.CallCoordinator(t.Context, protocol.OpTxnAdd, t.ID, m.AppendTo(nil))
		if t.Context.Err() != nil { // the transaction is aborted, which fails its messages
			return
		}
		if err != nil {
			err = fmt.Errorf("client: add partitions to the transaction: %w", AsProducerFenced(err))
		}
		p.mu.Lock()
		for _, l := range pipelines {
			l.onAdded(err)
		}
		p.unlock(byCaller)
	}
}

// onAdded handles the coordinator's answer to adding this partition to the open transaction. On success the pipeline
// starts to send, and otherwise its queued messages fail. The caller holds mu.
func (l *pipeline) onAdded(err error) {
	l.membership = added
	if err != nil {
		l.membership = notAdded
		l.failAll(err)
	}
	l.advance()
}

// leftTransaction reports whether a refusal means that the partition does not know the open transaction. If so, the
// pipeline sends TXN_ADD again. That either repairs the partition's state, or fails with the precise reason: the
// transaction timed out, or a newer producer has taken over. The caller holds mu.
func (l *pipeline) leftTransaction(code protocol.Code) bool {
	left := l.p.cfg.Transactional && (code == protocol.NoTransaction || code == protocol.Fenced)
	if left && l.membership == added {
		l.membership = notAdded
	}
	return left
}

// failTransaction keeps the open transaction from committing, if the producer has one. The caller holds mu.
func (p *Producer) failTransaction(err error) {
	if p.transaction != nil {
		p.transaction.Fail(err)
	}
}

// CallCoordinator sends a request until it has an answer, or DeliveryTimeout has passed. unknown reports that an
// attempt may have taken effect although the call has failed.
func (p *Producer) CallCoordinator(ctx context.Context, op protocol.Opcode, id string, args []byte) (reply []byte, unknown bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeout)
	defer cancel()
	unknown, err = p.retry(ctx, nil, func(c *wire.Conn) (k *wire.Call, err error) {
		k = c.Start(wire.NewCall(), op, 0, id, args)
		reply, _, err = k.Wait(ctx)
		return k, err
	})
	return reply, unknown, err
}

// AsProducerFenced wraps a coordinator's FENCED in ErrProducerFenced, because from a coordinator that code means that a
// newer producer has the transactional ID.
func AsProducerFenced(err error) error {
	if errors.Is(err, protocol.Fenced) && !errors.Is(err, ErrProducerFenced) {
		return fmt.Errorf("%w (%w)", ErrProducerFenced, err)
	}
	return err
}
