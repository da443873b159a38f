package client

import (
	"context"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// SendAtomic publishes messages to any topics and partitions in one transaction: each of them is stored exactly once,
// or none is. A transaction holds at most 4 MiB, and its messages cannot have an ID. It is not ordered with the
// messages of Async, ProducerName does not fence it, and Flush and Close do not wait for it. See
// docs/applications/transactions.md.
//
// An error that matches protocol.UnknownOutcome means that all of the messages may have been stored. After any other,
// none was. Errors: those of Async; the broker's.
func (p *Producer) SendAtomic(ctx context.Context, messages ...Message) error {
	if len(messages) == 0 {
		return nil
	}
	t := newAtomic("", 0, messages)
	return t.report(p.transact(ctx, t))
}

// AckAndSendAtomic acks the delivery and publishes messages in one transaction; see Producer.SendAtomic. The messages
// are stored, once, if and only if this ack takes effect. The producer must belong to a client of the same broker or
// cluster, with a user who may read the queue.
//
// A failure is that of Ack, as when the job's lease expires while the transaction is on its way to the broker. A
// handler of Work should return it.
func (d *Delivery) AckAndSendAtomic(ctx context.Context, p *Producer, messages ...Message) error {
	return AckAllAndSendAtomic(ctx, p, []*Delivery{d}, messages...)
}

// AckAllAndSendAtomic is Delivery.AckAndSendAtomic for several deliveries, which must come from the same partition and
// the same call of Deliveries or Work. If one lease was lost, nothing is acked or published; release the deliveries
// then, so that the others are redelivered at once.
func AckAllAndSendAtomic(ctx context.Context, p *Producer, deliveries []*Delivery, messages ...Message) error {
	if len(deliveries) == 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "no delivery to ack"}
	}
	t := newAtomic(deliveries[0].Topic, deliveries[0].Partition, messages)
	leased := make([]*queue.Delivery, len(deliveries))
	for i, d := range deliveries {
		leased[i] = &d.leased
	}
	return p.transactWithAcks(ctx, t, leased)
}

// transactWithAcks sends t together with the acks of the deliveries.
func (p *Producer) transactWithAcks(ctx context.Context, t *transaction, leased []*queue.Delivery) error {
	err := queue.Transact(ctx, leased, func(acks *queue.Acks) error {
		t.Input, t.Acks = acks.Input, acks
		return p.transact(ctx, t)
	})
	return t.report(err)
}

// CommitAndSend commits the end of the batch and publishes messages in one transaction; see Producer.SendAtomic. The
// messages are stored, once, if and only if this commit takes effect. The producer must belong to a client of the same
// broker or cluster, with a user who may read the topic and the group.
//
// Call it from the loop, before asking for the next batch. Once it was called, the batch is not committed
// automatically: records that stay uncommitted become the partition's next batch. The same owner cannot commit an
// earlier offset afterwards.
//
// A failure is a *CommitError. With ErrFenced the next owner continues from the committed offset. If the outcome is
// unknown otherwise, Batches ends with the error, and calling it again continues from the committed offset. After
// protocol.TooLarge, continue the loop: the records come again in smaller batches, down to one record.
func (b *GroupBatch) CommitAndSend(ctx context.Context, p *Producer, messages ...Message) error {
	return b.CommitAtAndSend(ctx, p, b.End(), messages...)
}

// CommitAtAndSend is CommitAndSend for the records before offset. It splits a batch whose results would exceed the
// size of one transaction.
func (b *GroupBatch) CommitAtAndSend(ctx context.Context, p *Producer, offset uint64, messages ...Message) error {
	t := newAtomic(b.Topic(), b.Partition(), messages)
	err := b.in().Transact(ctx, offset, func(in txn.Input) error {
		t.Input = in
		return p.transact(ctx, t)
	})
	return t.report(err)
}

// transaction is one call of SendAtomic, AckAndSendAtomic, CommitAndSend or their variants.
type transaction struct {
	producer.Atomic
	observers []*interception // for each message that the interceptors have seen
}

// newAtomic returns a transaction with its own copy of the list, whose input is in the given partition, if it has one.
func newAtomic(topic string, partition uint32, messages []Message) *transaction {
	return &transaction{Atomic: producer.Atomic{Topic: topic, Partition: partition, Messages: engineMessages(messages)}}
}

// transact runs the interceptors on the messages of t, and sends it until it has an outcome.
func (p *Producer) transact(ctx context.Context, t *transaction) error {
	if p.engine.IsClosing() {
		return ErrClosed
	}
	for i := 0; i < len(t.Messages) && len(p.c.intercept.sends) > 0; i++ {
		waiting, err := p.interceptSend(ctx, (*Message)(&t.Messages[i]))
		t.observers = append(t.observers, waiting)
		if err != nil {
			return err
		}
	}
	return p.engine.Transact(ctx, &t.Atomic)
}

// report gives the outcome of the transaction to the observers of each of its messages, and returns err.
func (t *transaction) report(err error) error {
	for i, waiting := range t.observers {
		waiting.report(Ack{Topic: t.Messages[i].Topic, Offset: NoOffset}, err)
	}
	return err
}
