package main

import (
	"context"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/client"
)

// w3c reads and writes the headers traceparent, tracestate and baggage.
var w3c = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

// traceSends records a producer span for each message and writes its context into the message's headers.
// An interceptor returns before the message is sent, so the span marks its creation, not its acknowledgement.
func traceSends(tracer trace.Tracer) client.SendInterceptor {
	return func(ctx context.Context, m client.Message) (client.Message, error) {
		if !trace.SpanContextFromContext(ctx).IsValid() {
			ctx = extract(ctx, m.Headers) // a forwarded message stays in its trace
		}
		ctx, span := tracer.Start(ctx, "create "+m.Topic, trace.WithSpanKind(trace.SpanKindProducer), messaging("create", m.Topic))
		defer span.End()

		carrier := propagation.MapCarrier{}
		w3c.Inject(ctx, carrier)
		for name, value := range carrier {
			m.SetHeader(name, []byte(value))
		}
		return m, nil
	}
}

// traceHandlers runs each attempt of a job in a consumer span, whose parent is the span in the message's headers.
func traceHandlers(tracer trace.Tracer) client.HandlerInterceptor {
	return func(next client.Handler) client.Handler {
		return func(ctx context.Context, d *client.Delivery) error {
			ctx, span := tracer.Start(extract(ctx, d.HeaderList()), "process "+d.Topic,
				trace.WithSpanKind(trace.SpanKindConsumer), messaging("process", d.Topic),
				trace.WithAttributes(
					attribute.String("messaging.destination.partition.id", strconv.Itoa(int(d.Partition))),
					attribute.Int64("messaging.millrace.offset", int64(d.Offset)),
					attribute.Int("messaging.millrace.attempt", d.Attempt)))
			defer span.End()

			err := next(ctx, d)
			if err != nil && !client.IsPostponed(err) {
				span.SetStatus(codes.Error, err.Error())
			}
			return err
		}
	}
}

// extract adds the trace context and the baggage of a message's headers to ctx.
func extract(ctx context.Context, headers []client.Header) context.Context {
	carrier := propagation.MapCarrier{}
	for _, h := range headers {
		carrier[h.Name] = string(h.Value)
	}
	return w3c.Extract(ctx, carrier)
}

func messaging(operation, topic string) trace.SpanStartOption {
	return trace.WithAttributes(
		attribute.String("messaging.system", "millrace"),
		attribute.String("messaging.operation.name", operation),
		attribute.String("messaging.operation.type", operation),
		attribute.String("messaging.destination.name", topic))
}
