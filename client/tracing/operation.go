package tracing

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Conventions after 1.44 rename messaging.system. They are not stable, and following them would break users' queries.
const system = "millrace"

var errPanicked = errors.New("the handler panicked")

// operation is a running span of sending or processing.
type operation struct {
	ctx   context.Context // has the span
	span  trace.Span
	began time.Time
	addr  string // of the broker
}

// onlyMeasures reports whether an operation in ctx would neither record a span nor have a context to pass on.
func (t Tracer) onlyMeasures(ctx context.Context) bool {
	provider := t.Provider
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	_, off := provider.(noop.TracerProvider)
	// OpenTelemetry has no call that says whether the global provider was set. Until then, it has this type.
	unset := t.Provider == nil && reflect.TypeOf(provider).String() == "*global.tracerProvider"
	return (off || unset) && !trace.SpanContextFromContext(ctx).IsValid() && baggage.FromContext(ctx).Len() == 0
}

// start begins the span of an operation. Without a topic, it is named by the operation alone.
func (t Tracer) start(ctx context.Context, name, topic string, options ...trace.SpanStartOption) operation {
	provider := t.Provider
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	addr := client.ServerAddr(ctx)
	attributes := append(slices.Concat(server(addr), destination(topic)),
		semconv.MessagingSystemKey.String(system),
		semconv.MessagingOperationName(name),
		semconv.MessagingOperationTypeKey.String(name))
	if protocol.ValidTopic(topic) == nil {
		name += " " + topic
	}
	began := time.Now()
	options = append(options, trace.WithAttributes(attributes...), trace.WithTimestamp(began))
	ctx, span := provider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL)).Start(ctx, name, options...)
	return operation{ctx, span, began, addr}
}

// end ends the span, and returns its duration and the attribute of its error, if it has one.
func (o operation) end(err error) (seconds float64, failure []attribute.KeyValue) {
	if err != nil {
		failure = failureOf(err)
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
	seconds, _ := o.end(err)
	t.instruments().sendsTo(target{o.addr, topic}).record(o.ctx, messages, seconds, err)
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
			return slices.Concat(server(o.addr), destination(topic), what.consumer, failure)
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

// failureOf returns the attribute of an error, or none for nil.
func failureOf(err error) []attribute.KeyValue {
	if err == nil {
		return nil
	}
	return []attribute.KeyValue{semconv.ErrorTypeKey.String(errorType(err))}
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
