package tracing

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/semconv/v1.44.0/messagingconv"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Conventions after 1.44 rename messaging.system. They are not stable, and following them would break users' queries.
const system = "millrace"

// The conventions advise these bounds in seconds, but messagingconv does not set them.
var buckets = metric.WithExplicitBucketBoundaries(
	0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)

var errPanicked = errors.New("the handler panicked")

// instruments are the metrics of one provider.
type instruments struct {
	provider    metric.MeterProvider
	sent        messagingconv.ClientSentMessages
	consumed    messagingconv.ClientConsumedMessages
	sendTime    messagingconv.ClientOperationDuration
	processTime messagingconv.ProcessDuration
}

// lastInstruments saves creating them for each message, because a Tracer is a value that keeps no state.
var lastInstruments atomic.Pointer[instruments]

func (t Tracer) instruments() *instruments {
	provider := t.MeterProvider
	if provider == nil {
		provider = otel.GetMeterProvider()
	}
	last := lastInstruments.Load()
	if last != nil && reflect.ValueOf(provider).Comparable() && last.provider == provider {
		return last
	}
	meter := provider.Meter(scope, metric.WithSchemaURL(semconv.SchemaURL))
	made := &instruments{provider: provider}
	var errs [4]error // an instrument that fails records nothing
	made.sent, errs[0] = messagingconv.NewClientSentMessages(meter)
	made.consumed, errs[1] = messagingconv.NewClientConsumedMessages(meter)
	made.sendTime, errs[2] = messagingconv.NewClientOperationDuration(meter, buckets)
	made.processTime, errs[3] = messagingconv.NewProcessDuration(meter, buckets)
	if err := errors.Join(errs[:]...); err != nil {
		otel.Handle(err)
	}
	lastInstruments.Store(made)
	return made
}

// operation is a running span of sending or processing.
type operation struct {
	ctx   context.Context // has the span
	span  trace.Span
	began time.Time
}

// start begins the span of an operation. Without a topic, it is named by the operation alone.
func (t Tracer) start(ctx context.Context, name, topic string, options ...trace.SpanStartOption) operation {
	provider := t.Provider
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	attributes := append(destination(topic),
		semconv.MessagingSystemKey.String(system),
		semconv.MessagingOperationName(name),
		semconv.MessagingOperationTypeKey.String(name))
	if protocol.ValidTopic(topic) == nil {
		name += " " + topic
	}
	began := time.Now()
	options = append(options, trace.WithAttributes(attributes...), trace.WithTimestamp(began))
	ctx, span := provider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL)).Start(ctx, name, options...)
	return operation{ctx, span, began}
}

// end ends the span, and returns its duration and the attribute of its error, if it has one.
func (o operation) end(err error) (seconds float64, failure []attribute.KeyValue) {
	if err != nil {
		failure = []attribute.KeyValue{semconv.ErrorTypeKey.String(errorType(err))}
		o.span.SetAttributes(failure...)
		o.span.SetStatus(codes.Error, err.Error())
	}
	ended := time.Now()
	o.span.End(trace.WithTimestamp(ended))
	return ended.Sub(o.began).Seconds(), failure
}

// endSend records the outcome of a publish.
func (t Tracer) endSend(o operation, topic string, messages int, ack client.Ack, err error) {
	if err == nil && o.span.IsRecording() {
		o.span.SetAttributes(ackAttributes(ack)...)
	}
	seconds, failure := o.end(err)
	attributes := slices.Clip(append(destination(topic), failure...))
	m := t.instruments()
	m.sent.Add(o.ctx, int64(messages), "send", system, attributes...)
	m.sendTime.Record(o.ctx, seconds, "send", system, append(attributes, semconv.MessagingOperationTypeSend)...)
}

// delivered is what a handler got.
type delivered struct {
	consumer []attribute.KeyValue // its queue or group
	topic    string               // empty if there are several
	counts   []topicCount
}

type topicCount struct {
	topic    string
	messages int64
}

// process runs a handler in the operation, and records its outcome. A snooze or a release is not an error.
func (t Tracer) process(o operation, what delivered, handle func(context.Context) error) error {
	outcome := errPanicked
	defer func() {
		if client.IsPostponed(outcome) {
			outcome = nil
		}
		seconds, failure := o.end(outcome)
		about := func(topic string) []attribute.KeyValue {
			return slices.Concat(destination(topic), what.consumer, failure)
		}
		m := t.instruments()
		m.processTime.Record(o.ctx, seconds, "process", system, about(what.topic)...)
		for _, count := range what.counts {
			m.consumed.Add(o.ctx, count.messages, "process", system, about(count.topic)...)
		}
	}()
	outcome = handle(o.ctx)
	return outcome
}

// destination leaves out a name that no topic can have, so that bad input creates no series.
func destination(topic string) []attribute.KeyValue {
	if protocol.ValidTopic(topic) != nil {
		return nil
	}
	return []attribute.KeyValue{semconv.MessagingDestinationName(topic)}
}

// errorType returns the broker's code, or else the type of the innermost error, because wrappers say nothing.
func errorType(err error) string {
	switch {
	case errors.Is(err, errPanicked):
		return "panic"
	case errors.Is(err, protocol.UnknownOutcome): // it matters more than its cause
		return protocol.UnknownOutcome.Name()
	case errors.Is(err, client.ErrBufferFull):
		return "buffer_full"
	}
	if refusal, ok := errors.AsType[*protocol.Error](err); ok {
		return refusal.Code.Name()
	}
	if errors.Is(err, protocol.Timeout) {
		return protocol.Timeout.Name()
	}
	// These two have the same Go type.
	if errors.Is(err, context.Canceled) {
		return "canceled"
	}
	if errors.Is(err, client.ErrClosed) {
		return "closed"
	}
	if undelivered, ok := errors.AsType[*client.DeliveryError](err); ok {
		err = undelivered.Reason
	}
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return fmt.Sprintf("%T", err)
}
