package client

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file has what the pipelines of a TransactionalProducer's sender do differently. Before its first run in a
// transaction, a pipeline has the coordinator add its partition. Its sequence then starts at 0, because each transaction
// has an epoch of its own.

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

// begin makes later messages part of the transaction t. Each transaction has its own epoch, so the partitions that the
// previous one used must be added again, and their sequence numbers restart. All messages of the previous one have been
// acknowledged.
func (p *Producer) begin(t *Transaction) {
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
func (l *pipeline) awaitsTransaction() bool { return l.p.cfg.transactional && l.membership != added }

// requestAdd asks the coordinator to add the pipeline's partition to the open transaction, as soon as a run is ready
// for that partition. The partition refuses transactional runs until then. The caller holds mu.
func (l *pipeline) requestAdd() {
	if l.membership == adding || l.paused || l.empty() || l.inFlight.Len() > 0 {
		return
	}
	t := l.p.transaction
	l.membership = adding
	if !l.num.initialized { // the partition's first use in this transaction, which supplies the ID and epoch
		l.num.initialized, l.num.id, l.num.epoch = true, t.producer.ID, t.producer.Epoch
		t.used = append(t.used, l)
	}
	t.started.Store(true) // the coordinator may now know the transaction, so it must be told the outcome
	t.waiting = append(t.waiting, l)
	if len(t.waiting) == 1 { // the partitions that follow before the goroutine runs share its request
		go t.addWaiting()
	}
}

// addWaiting asks the coordinator to add the partitions that have messages waiting to the transaction, with as few
// TXN_ADD requests as possible. A partition accepts the transaction's messages only after that. Their pipelines then
// send, or fail their messages if the request was refused.
func (t *Transaction) addWaiting() {
	p := t.sender
	p.mu.Lock()
	waiting := t.waiting
	t.waiting = nil
	p.mu.Unlock()
	for pipelines := range slices.Chunk(waiting, txn.MaxItems) {
		m := txn.Add{Producer: t.producer}
		for _, l := range pipelines {
			m.Partitions = append(m.Partitions, txn.Partition{Topic: l.topic.name, Number: l.partition})
		}
		_, _, err := p.callCoordinator(t.ctx, protocol.OpTxnAdd, t.p.id, m.AppendTo(nil))
		if t.ctx.Err() != nil { // the transaction is aborted, which fails its messages
			return
		}
		if err != nil {
			err = fmt.Errorf("client: add partitions to the transaction: %w", asProducerFenced(err))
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
	left := l.p.cfg.transactional && (code == protocol.NoTransaction || code == protocol.Fenced)
	if left && l.membership == added {
		l.membership = notAdded
	}
	return left
}

// failTransaction keeps the open transaction from committing, if the producer has one. The caller holds mu.
func (p *Producer) failTransaction(err error) {
	if p.transaction != nil {
		p.transaction.fail(err)
	}
}
