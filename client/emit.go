package client

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/queue"
)

// Emit acks the job and publishes events, exactly once and only with this ack:
//
//	return d.Emit(ctx, client.Message{Key: d.Key, Value: shipped, Headers: headers})
//
// An event without a Topic goes to the job's topic. Unlike a successor of Then, it reaches every queue whose filter
// wants it. The job's own queue may get it only if its filter lists the event's value without a wildcard.
//
// Errors: those of AckAndSendAtomic; protocol.BadRequest if the job's queue would get an event in another way.
func (d *Delivery) Emit(ctx context.Context, events ...Message) error {
	return d.endWith(ctx, ending{events: true}, events)
}

// handledTopic is the key of a context's value, which is the topic of HandlerContext.
type handledTopic struct{}

// HandlerContext marks a context as that of code which handles a message of the topic, so that what it publishes there
// is accepted beyond max_backlog. The context of a handler of Queue.Work has the mark already. See
// docs/reference/producers.md.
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

// fullTopicError is the error of a publish that max_backlog has refused although a handler of the topic made it.
type fullTopicError struct {
	error
	topic string
}

// Unwrap returns the publish's error.
func (e *fullTopicError) Unwrap() error { return e.error }

// markFullTopic wraps the error of a handler's publish to its own topic, if max_backlog caused it. If the handler then
// returns that error, noteFullTopic recognizes it, and the job does not lose an attempt.
func markFullTopic(topic string, err error) error {
	if !IsBacklogFull(err) {
		return err
	}
	return &fullTopicError{err, topic}
}

// noteFullTopic examines the error that a job's handler returned. If the handler could not publish to its own topic
// because of max_backlog, the job is not at fault. noteFullTopic records that cause, so that the job does not lose an
// attempt.
func (d *Delivery) noteFullTopic(err error) {
	if failed, ok := errors.AsType[*DeliveryError](err); ok && failed.Topic == d.Topic && IsBacklogFull(failed.Last) {
		queue.FailedWith(&d.leased, failed.Last)
	} else if refused, ok := errors.AsType[*fullTopicError](err); ok && refused.topic == d.Topic {
		queue.FailedWith(&d.leased, refused)
	}
}

// ofHandler reports whether t is a SendAtomic that a handler has called for the topic that it handles. Such a
// transaction is accepted although the topic is at max_backlog; see HandlerContext. t must have been routed, which sets
// t.topic.
func (t *transaction) ofHandler(ctx context.Context) bool {
	return t.input.Name == "" && handles(ctx, t.topic)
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
