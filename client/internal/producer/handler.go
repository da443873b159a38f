package producer

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// This file has the rules for what a job's handler publishes.

// handledTopic is the key of a context's value, which is the topic of HandlerContext.
type handledTopic struct{}

// HandlerContext implements client.HandlerContext.
func HandlerContext(ctx context.Context, topic string) context.Context {
	if handles(ctx, topic) { // AckAndSend then allocates nothing for it
		return ctx
	}
	return context.WithValue(ctx, handledTopic{}, topic)
}

// handles reports whether ctx is a HandlerContext of the topic.
func handles(ctx context.Context, topic string) bool {
	handled, ok := ctx.Value(handledTopic{}).(string)
	return ok && handled == topic
}

// FullTopicError is the error of a publish that max_backlog has refused although a handler of the topic made it.
type FullTopicError struct {
	error
	Topic string
}

// Unwrap returns the publish's error.
func (e *FullTopicError) Unwrap() error { return e.error }

// markFullTopic wraps the error of a handler's publish to its own topic, if max_backlog caused it. If the handler then
// returns that error, the job does not lose an attempt.
func markFullTopic(topic string, err error) error {
	if !IsBacklogFull(err) {
		return err
	}
	return &FullTopicError{err, topic}
}

// ofHandler reports whether t is a SendAtomic that a handler has called for the topic that it handles. Such a
// transaction is accepted although the topic is at max_backlog; see HandlerContext. t must have been routed, which sets
// t.Topic.
func (t *Atomic) ofHandler(ctx context.Context) bool {
	return t.Input.Name == "" && handles(ctx, t.Topic)
}

// handlerWaitsFor reports whether the run r holds a message that a handler published to its own topic, or is ahead of
// one. A full partition must then accept r: messages keep their order, and a blocked handler could never reduce the
// backlog. The caller holds mu.
func (l *pipeline) handlerWaitsFor(r *produceRun) bool {
	if !l.usedByHandlers {
		return false
	}
	emitted := func(b *batch) bool { return b != nil && b.emitted }
	return slices.ContainsFunc(r.batches, emitted) || slices.ContainsFunc(l.queue.All(), emitted) || emitted(l.open)
}

// noteEmitted marks b if the message of e comes from a handler of the same topic, so that a full partition accepts it.
// The caller holds mu.
func (l *pipeline) noteEmitted(b *batch, e entry) {
	if e.emitted {
		b.emitted, l.usedByHandlers = true, true
	}
}

// StoreFollowUps publishes the follow-ups of AckAndSend, through send, which returns the result of each.
// Once some are stored, failing would store those again with the
// job's next attempt. So if a limit has refused the others, it waits and sends only them again, as long as that keeps
// their order.
func (p *Producer) StoreFollowUps(ctx context.Context, d *queue.Delivery, messages []Message, send func([]Message) ([]error, error)) error {
	for {
		startedInTime := ctx.Err() == nil
		// Count the messages as stored in advance, because the handler can time out during the send. Those that fail
		// are subtracted below.
		queue.CountFollowUps(d, len(messages))
		results, err := send(messages)
		if err == nil {
			return nil
		}
		notStored, repeatable := failedFollowUps(messages, results)
		queue.CountFollowUps(d, -len(notStored))
		cause := err
		// If the producer gave up waiting, its error may not say what it waited for. Look for a limit that has held the
		// messages back.
		if startedInTime && gaveUpWaiting(err) {
			cause = cmp.Or(p.limitHolding(messages), err)
		}
		failsFast := p.cfg.NoRetry || p.cfg.FailOnBacklog && IsBacklogFull(cause)
		if !repeatable || failsFast || !queue.WaitAtLimit(ctx, d, cause) {
			queue.FailedWith(d, cause)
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
