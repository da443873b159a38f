package client

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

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
	producer *Producer
	letters  []*Delivery
	copies   []Message
	bytes    int
}

// accepts reports whether m can join the batch, which has one producer, one destination topic and a limited size.
func (b *atomicBatch) accepts(p *Producer, m *Message) bool {
	return len(b.letters) == 0 || p == b.producer && m.Topic == b.copies[0].Topic && b.bytes+m.size() <= atomicBatchBytes
}

// addToBatch adds a letter d and its copy m to the next transaction of a redrive. It commits at once if the
// batch is full, or if waiting for the next letter would only delay this one: the rate limit holds the next back, or an
// ordered queue delivers it only after this ack.
func (r *redrive) addToBatch(ctx context.Context, d *Delivery, p *Producer, m Message) error {
	b := &r.batch
	b.producer = p
	b.letters = append(b.letters, d)
	b.copies = append(b.copies, m)
	b.bytes += m.size()
	r.sent++
	full := len(b.letters) == txn.MaxRedriven || b.bytes >= atomicBatchBytes
	if full || r.untilDue(0) > 0 || !r.ascending { // an ordered subscription waits for the ack
		return r.commitBatch(ctx)
	}
	return ctx.Err()
}

// commitBatch publishes the collected copies and acks their letters in one transaction. It waits for the outcome, up to
// redriveGrace beyond the end of ctx. If a lease was lost, nothing has moved, and the letters are left to be leased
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
	defer context.AfterFunc(ctx, func() { time.AfterFunc(redriveGrace, end) })()
	err := AckAllAndSendAtomic(grace, b.producer, b.letters, b.copies...)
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
func (r *redrive) putBack(letters ...*Delivery) {
	r.held = append(r.held, letters...)
	for _, d := range letters {
		r.batch.unmoved[d.Offset] = true
	}
}
