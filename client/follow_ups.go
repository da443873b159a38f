package client

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// AckAndSend publishes follow-up messages, waits until all are acknowledged, and then acks the delivery. It is not a
// transaction: if it fails in between or the lease was lost, the message is redelivered and the follow-ups are
// published twice. AckAndSendAtomic does both in one transaction.
//
// Errors: those of Producer.Async and its callbacks, joined, in which case nothing is acked; those of Ack.
func (d *Delivery) AckAndSend(ctx context.Context, p *Producer, messages ...Message) error {
	d.leased.Attempting()
	if err := d.storeFollowUps(HandlerContext(ctx, d.Topic), p, messages); err != nil {
		return err
	}
	for {
		err := d.Ack(ctx)
		if !queue.WaitAtLimit(ctx, &d.leased, err) {
			return err
		}
	}
}

// storeFollowUps publishes the follow-ups of AckAndSend. Once some are stored, failing would store those again with the
// job's next attempt. So if a limit has refused the others, it waits and sends only them again, as long as that keeps
// their order.
func (d *Delivery) storeFollowUps(ctx context.Context, p *Producer, messages []Message) error {
	for {
		startedInTime := ctx.Err() == nil
		// Count the messages as stored in advance, because the handler can time out during the send. Those that fail
		// are subtracted below.
		queue.CountFollowUps(&d.leased, len(messages))
		results, err := p.sendFollowUps(ctx, messages)
		if err == nil {
			return nil
		}
		notStored, repeatable := failedFollowUps(messages, results)
		queue.CountFollowUps(&d.leased, -len(notStored))
		cause := err
		// If the producer gave up waiting, its error may not say what it waited for. Look for a limit that has held the
		// messages back.
		if startedInTime && gaveUpWaiting(err) {
			cause = cmp.Or(p.limitHolding(messages), err)
		}
		failsFast := p.cfg.noRetry || p.cfg.failOnBacklog && IsBacklogFull(cause)
		if !repeatable || failsFast || !queue.WaitAtLimit(ctx, &d.leased, cause) {
			queue.FailedWith(&d.leased, cause)
			return err
		}
		messages = notStored
	}
}

// gaveUpWaiting reports whether a publish failed because its wait ended, and not because the broker refused it. Such a
// message was probably held up by a limit, so AckAndSend may send it again.
func gaveUpWaiting(err error) bool {
	return rpc.IsInterrupted(err) || errors.Is(err, ErrBufferFull)
}

// failedFollowUps returns the messages that were certainly not stored. repeatable reports whether sending them again
// can complete the set. It cannot if an outcome is unknown, if an error is permanent, or if a later message with the
// same key was stored.
func failedFollowUps(messages []Message, results []error) (notStored []Message, repeatable bool) {
	type topicKey struct{ topic, key string }
	failedKeys := map[topicKey]bool{}
	repeatable = true
	for i, m := range messages {
		key := topicKey{m.Topic, string(m.Key)}
		switch err := results[i]; {
		case err == nil:
			overtook := m.Key != nil && failedKeys[key]
			repeatable = repeatable && !overtook
		case errors.Is(err, protocol.UnknownOutcome):
			repeatable = false
		default:
			notStored = append(notStored, m)
			failedKeys[key] = true
			repeatable = repeatable && (queue.IsLimit(err) || gaveUpWaiting(err))
		}
	}
	return notStored, repeatable
}

// sendFollowUps publishes messages, waits until all are acknowledged, and returns the result of each. That is
// protocol.UnknownOutcome if ctx has ended first.
func (p *Producer) sendFollowUps(ctx context.Context, messages []Message) (results []error, err error) {
	type answer struct {
		index int
		err   error
	}
	answers := make(chan answer, len(messages))
	var errs []error
	for i, m := range messages {
		if err := p.AsyncContext(ctx, m, func(_ Ack, err error) { answers <- answer{i, err} }); err != nil {
			errs = append(errs, err)
			break
		}
		results = append(results, protocol.UnknownOutcome)
	}
	taken := len(results)
	results = append(results, slices.Repeat(errs, len(messages)-taken)...) // the rest share the error that stopped them
	for range taken {
		select {
		case a := <-answers:
			results[a.index] = a.err
			errs = append(errs, a.err)
		case <-ctx.Done():
			return results, errors.Join(append(errs, ctx.Err())...)
		}
	}
	return results, errors.Join(errs...)
}
