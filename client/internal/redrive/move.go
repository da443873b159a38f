package redrive

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// gracePeriod is how long Redrive goes on, after its context has ended, to ack the letters whose copies were sent.
const gracePeriod = 3 * time.Second

// move starts to move one letter: it publishes the copy, and acks the letter when the copy is stored. With Drop it only
// acks. Before that it waits for the rate limit and for room in the window, and asks Confirm. moved gets the result.
//
// Errors: errLeaseAgain; the context's.
func (r *redrive) move(ctx context.Context, d *queue.Delivery) error {
	rateLimited := r.untilDue(0) > 0
	err := r.throttle(ctx)
	for err == nil && r.inFlight == r.window {
		err = r.awaitMove(ctx)
	}
	// An SQS client can delete a leased letter, so check for that after a wait for the rate limit.
	if err == nil && rateLimited && r.isRemoved(d) {
		r.held = append(r.held, d)
		return nil
	}
	confirmed := true
	if err == nil && r.o.Confirm != nil {
		confirmed, err = r.o.Confirm(d.Record)
	}
	if err == nil && !confirmed {
		r.leave()
	}
	if err != nil || !confirmed {
		r.held = append(r.held, d)
		return err
	}
	// Build the copy and choose its producer.
	var m producer.Message
	var p *producer.Producer
	var earlierCopy string
	if !r.o.Drop {
		if m, err = r.message(ctx, d.Record); err == nil {
			p, err = r.producer(ctx, &m, d.Record)
		}
		if err == nil {
			earlierCopy, err = r.findEarlierCopy(ctx, &m, d.Record)
		}
		if err != nil {
			r.fail(d, letterError(d.Record, err))
			return ctx.Err()
		}
	}
	if !r.batch.accepts(p, &m) { // the letter needs a new transaction
		if err := r.commitBatch(ctx); err != nil {
			r.putBack(d)
			return err
		}
	}
	// An oversized copy must be alone in its frame and keep its place among the other letters, so wait for all moves
	// before and after it.
	if p != nil && p.Config().Oversized {
		r.awaitMoves(ctx)
		defer r.awaitMoves(ctx)
	} else if !r.o.Drop && earlierCopy == "" && m.Size() <= maxAtomicLetter {
		return r.addToBatch(ctx, d, p, m)
	}
	// Publish the copy, and ack the letter once the copy is stored.
	r.keepKeyOrder(ctx, p, m.Key)
	r.sent++
	r.inFlight++
	ack := func(reason string, err error) {
		if err == nil {
			err = d.Submit(protocol.SettleAck, 0, reason, func(err error) { r.moved(m.Topic, d, err) })
		}
		if err != nil {
			r.moved(m.Topic, d, err)
		}
	}
	switch {
	case r.o.Drop:
		ack(jobwire.ReasonDropped, nil)
	case earlierCopy != "":
		ack(jobwire.ReasonRedriven+earlierCopy, nil)
	default:
		onStored := func(stored producer.Ack, err error) { ack(jobwire.ReasonRedriven+stored.String(), err) }
		if err := p.Async(ctx, &m, producer.Recipient{Callback: producer.CallbackFunc(onStored)}); err != nil {
			r.moved(m.Topic, d, err)
		}
	}
	return ctx.Err()
}

// moved records the result of moving one letter, and frees its place among the moves in flight. If the ack found no
// lease, someone else may have removed the letter after its copy was stored, and then the move counts as a success.
func (r *redrive) moved(topic string, d *queue.Delivery, err error) {
	if !errors.Is(err, protocol.LeaseLost) {
		r.count(topic, d, err)
		r.finished <- struct{}{}
		return
	}
	go func() { // a callback must not wait for the broker
		if r.isRemoved(d) { // by an SQS client, between the copy and the ack
			err = nil
		}
		r.count(topic, d, err)
		r.finished <- struct{}{}
	}()
}

// isRemoved asks the broker whether a leased letter has been settled by someone else, as an SQS client can do. It
// reports false if the request fails.
func (r *redrive) isRemoved(d *queue.Delivery) bool {
	ctx, cancel := context.WithTimeout(context.Background(), gracePeriod)
	defer cancel()
	var page protocol.PeekReply
	err := r.link.Ask(ctx, protocol.OpPeek, r.topic, &protocol.Peek{Partition: d.Partition, Name: Subscription, State: protocol.StateAny, From: d.Offset, Limit: 1}, &page)
	return err == nil && (len(page.Items) == 0 || page.Items[0].Offset != d.Offset)
}

// awaitMove waits for one move to complete.
func (r *redrive) awaitMove(ctx context.Context) error {
	select {
	case <-r.finished:
		r.inFlight--
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitMoves waits until no move is in flight, or ctx ends.
func (r *redrive) awaitMoves(ctx context.Context) {
	for r.inFlight > 0 && r.awaitMove(ctx) == nil {
	}
}

// untilDue returns how long the redrive must wait, under Options.Rate, before it may move the next letter (n =
// 0) or the one n letters later. The result is 0 or negative if that letter is due.
func (r *redrive) untilDue(n int) time.Duration {
	if r.o.Rate == 0 {
		return 0
	}
	due := r.begun + int64(float64(r.sent+uint64(n))/r.o.Rate*float64(time.Second))
	return time.Duration(due - r.peer.Now())
}

// throttle waits as long as Options.Rate requires.
func (r *redrive) throttle(ctx context.Context) error {
	if wait := r.untilDue(0); wait > 0 && !r.peer.Pause(ctx, wait) && ctx.Err() == nil {
		return wire.ErrClosed
	}
	return ctx.Err()
}

const (
	maxAtomicLetter  = txn.MaxBytes - 4<<10 // bytes; leaves room for the rest of a transaction
	atomicBatchBytes = 256 << 10            // only a batch of one letter is larger
)

// errLeaseAgain means that letters were not moved because a lease ended, as it does in a failover. It ends a round of
// leases, so that later letters do not overtake them.
var errLeaseAgain = errors.New("the letters must be leased again")

// atomicBatch holds the letters that the next transaction of a redrive moves to one topic.
type atomicBatch struct {
	unmoved  map[uint64]bool // offsets to lease again after this round
	producer *producer.Producer
	letters  []*queue.Delivery
	copies   []producer.Message
	bytes    int
}

// accepts reports whether m can join the batch, which has one producer, one destination topic and a limited size.
func (b *atomicBatch) accepts(p *producer.Producer, m *producer.Message) bool {
	return len(b.letters) == 0 || p == b.producer && m.Topic == b.copies[0].Topic && b.bytes+m.Size() <= atomicBatchBytes
}

// addToBatch adds a letter d and its copy m to the next transaction of a redrive. It commits at once if the
// batch is full, or if waiting for the next letter would only delay this one: the rate limit holds the next back, or an
// ordered queue delivers it only after this ack.
func (r *redrive) addToBatch(ctx context.Context, d *queue.Delivery, p *producer.Producer, m producer.Message) error {
	b := &r.batch
	b.producer = p
	b.letters = append(b.letters, d)
	b.copies = append(b.copies, m)
	b.bytes += m.Size()
	r.sent++
	full := len(b.letters) == txn.MaxRedriven || b.bytes >= atomicBatchBytes
	if full || r.untilDue(0) > 0 || !r.ascending { // an ordered subscription waits for the ack
		return r.commitBatch(ctx)
	}
	return ctx.Err()
}

// commitBatch publishes the collected copies and acks their letters in one transaction. It waits for the outcome, up to
// gracePeriod beyond the end of ctx. If a lease was lost, nothing has moved, and the letters are left to be leased
// again.
//
// Errors: errLeaseAgain; the context's.
func (r *redrive) commitBatch(ctx context.Context) error {
	b := r.batch
	if len(b.letters) == 0 {
		return nil
	}
	r.batch = atomicBatch{unmoved: b.unmoved}
	r.awaitMoves(ctx) // a letter above maxAtomicLetter must not be overtaken
	if err := ctx.Err(); err != nil {
		r.putBack(b.letters...)
		return err
	}
	grace, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(gracePeriod, end) })()
	err := queue.Transact(grace, b.letters, func(acks *queue.Acks) error {
		t := producer.Atomic{Topic: r.topic, Partition: b.letters[0].Partition, Input: acks.Input, Acks: acks, Messages: b.copies}
		return b.producer.Transact(grace, &t)
	})
	if errors.Is(err, protocol.LeaseLost) {
		r.sent -= uint64(len(b.letters))
		r.putBack(b.letters...)
		return errLeaseAgain
	}
	for _, d := range b.letters {
		r.count(b.copies[0].Topic, d, err)
	}
	return ctx.Err()
}

// putBack marks leased letters as not moved. They are released at the end of this round of leasing, and leased again in
// the next.
func (r *redrive) putBack(letters ...*queue.Delivery) {
	r.held = append(r.held, letters...)
	for _, d := range letters {
		r.batch.unmoved[d.Offset] = true
	}
}
