package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file is what Produce does for the batches of a transaction. A partition takes them only after the coordinator has
// added it, and otherwise answers NO_TRANSACTION.

// addAheadTimeout bounds how long the batches of a request wait for a partition that cannot be added.
const addAheadTimeout = 5 * time.Second

// enterTransaction marks a batch as part of its producer's transaction if the batch's header says so, and does nothing
// for other batches. A transactional batch needs a transactional ID in the request and a producer ID.
func (p *produceCall) enterTransaction(b *batch, in *kmsg.RecordBatch) error {
	switch {
	case in.Attributes&transactionalBit == 0:
	case p.transaction == "":
		return refuse(kerr.TransactionalIDAuthorizationFailed, "the batch is transactional, and the request has no transactional ID")
	case in.ProducerID <= 0:
		return refuse(kerr.InvalidRecord, "the batch is transactional, and has no producer ID")
	default:
		b.Flags |= rpc.RunTransactional
		// Newer clients send no AddPartitionsToTxn, and the gateway adds each partition for them. Such a client also
		// gets a new epoch for each transaction, so its sequences start at 0 again.
		b.ownEpoch = p.addsPartitions
	}
	return nil
}

func (b *batch) transactional() bool { return b.Flags&rpc.RunTransactional != 0 }

// txnProducer converts to the type that requests about transactions use.
func (i producerEpoch) txnProducer() txn.Producer {
	return txn.Producer{ID: i.id, Epoch: i.epoch}
}

// addAhead adds partitions to the transaction before they get their first batch of an epoch, all in one request. This
// only saves time: otherwise each batch would be refused, added by addRefused and resent, which interrupts the
// pipeline.
func (p *produceCall) addAhead(ctx context.Context, batches []*batch) {
	// An older client adds its partitions itself, with AddPartitionsToTxn.
	if !p.addsPartitions {
		return
	}
	var m txn.Add
	for _, b := range batches {
		if !b.transactional() || b.writer.added == b.from {
			continue
		}
		// The request names one producer and epoch, those of the first batch. Any other is left to addRefused.
		if len(m.Partitions) == 0 {
			m.Producer = b.from.txnProducer()
		}
		if m.Producer == b.from.txnProducer() {
			m.Partitions, b.writer.added = append(m.Partitions, b.name.inTransaction()), b.from
		}
	}
	if len(m.Partitions) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, addAheadTimeout)
	defer cancel()
	_ = p.broker.addPartitions(ctx, p.transaction, m) // addRefused then finds the error of each batch
}

// addRefused adds a partition to the transaction after the partition has refused a batch with NO_TRANSACTION, so that
// the batch can be resent. An older client must add its partitions itself. For such a client the coordinator only
// verifies that it has, and tells the partition again, which may have lost that fact in a change of leader.
func (p *produceCall) addRefused(ctx context.Context, b *batch) error {
	m := txn.Add{Producer: b.from.txnProducer(), Verify: !p.addsPartitions, Partitions: []txn.Partition{b.name.inTransaction()}}
	err := p.broker.addPartitions(ctx, p.transaction, m)
	switch code := transactionError(err); {
	case err == nil:
		return nil
	case code == kerr.NotCoordinator: // the batch has been refused, whatever has become of this request
		return &protocol.Error{Code: protocol.NoTransaction, Detail: err.Error()}
	case code == kerr.InvalidTxnState && p.response.Version >= produceAbortableVersion:
		// Newer clients know a code that makes them abort the transaction and go on.
		return refuse(kerr.TransactionAbortable, "%v", err)
	default:
		return refuse(code, "%v", err)
	}
}
