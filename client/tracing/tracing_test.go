package tracing_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/tracing"
	"github.com/millrace-mq/millrace/protocol"
)

const storedParent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"

func TestTraceLeadsThroughARetryToAnEmittedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracer, recorder := newTracer()
		c := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true}).
			Client(client.InterceptSends(tracer.Send), client.InterceptHandlers(tracer.Handle))
		_, err := c.EnsureTopic(t.Context(), "invoices")
		require.NoError(t, err)
		p, err := c.NewProducer()
		require.NoError(t, err)

		tenant, err := baggage.Parse("tenant=acme")
		require.NoError(t, err)
		ctx, request := tracer.Provider.Tracer("shop").Start(baggage.ContextWithBaggage(t.Context(), tenant), "request")
		m := client.Message{Topic: "orders", Value: []byte("42"), Delay: time.Second, ID: "order-42"}
		m.SetHeader("x-job-type", []byte("bill"))
		_, err = p.Send(ctx, m)
		require.NoError(t, err)
		request.End()

		workUntilSuccess(t, c, "orders", func(ctx context.Context, d *client.Delivery) error {
			if d.Attempt == 1 {
				return errors.New("database is down")
			}
			event := d.Forward("invoices") // it has the job's traceparent
			event.ID = ""
			return d.Emit(ctx, event)
		})
		var received string
		workUntilSuccess(t, c, "invoices", func(ctx context.Context, _ *client.Delivery) error {
			received = baggage.FromContext(ctx).Member("tenant").Value()
			return nil
		})

		send, attempts := only(t, recorder, "send orders"), named(recorder, "process orders")
		require.Len(t, attempts, 2)
		requireChild(t, only(t, recorder, "request"), send)
		requireChild(t, send, attempts[0])
		requireChild(t, send, attempts[1])
		requireChild(t, attempts[1], only(t, recorder, "send invoices"))
		requireChild(t, only(t, recorder, "send invoices"), only(t, recorder, "process invoices"))
		require.Equal(t, "acme", received)

		require.Equal(t, trace.SpanKindProducer, send.SpanKind())
		require.Equal(t, trace.SpanKindConsumer, attempts[1].SpanKind())
		require.Equal(t, send.SpanContext().SpanID(), attempts[1].Links()[0].SpanContext.SpanID())
		require.Equal(t, sdktrace.Status{Code: codes.Error, Description: "database is down"}, attempts[0].Status())
		require.Zero(t, attempts[1].Status())
		attributes := attributesOf(attempts[1])
		require.Contains(t, attributes, "messaging.millrace.offset")
		delete(attributes, "messaging.millrace.offset")
		require.Equal(t, map[string]any{
			"server.address":                          "pipe",
			"server.port":                             int64(1),
			"messaging.system":                        "millrace",
			"messaging.operation.name":                "process",
			"messaging.operation.type":                "process",
			"messaging.destination.name":              "orders",
			"messaging.destination.subscription.name": "workers",
			"messaging.destination.partition.id":      "0",
			"messaging.message.id":                    "order-42",
			"messaging.millrace.attempt":              int64(2),
			"messaging.millrace.task":                 "bill",
		}, attributes)
	})
}

func TestStoredContextIsKept(t *testing.T) {
	tracer, recorder := newTracer()
	ctx, relay := tracer.Provider.Tracer("relay").Start(t.Context(), "relay")
	defer relay.End()
	m := client.Message{Topic: "orders", Headers: []client.Header{{Name: "traceparent", Value: []byte(storedParent)}}}
	require.Equal(t, storedParent, string(tracer.Inject(ctx, m).Headers[0].Value))
	require.Empty(t, recorder.Ended())
}

func TestInvalidContextIsReplacedInACopyOfTheHeaders(t *testing.T) {
	tracer, recorder := newTracer()
	headers := []client.Header{{Name: "traceparent", Value: []byte("garbage")}}
	m := tracer.Inject(t.Context(), client.Message{Topic: "orders", Headers: headers})
	injected := trace.SpanContextFromContext(tracer.Extract(t.Context(), m.Headers))
	require.Equal(t, only(t, recorder, "create orders").SpanContext().SpanID(), injected.SpanID())
	require.Equal(t, "garbage", string(headers[0].Value))
}

func TestZeroValueUsesTheGlobals(t *testing.T) {
	configured, recorder := newTracer()
	otel.SetTracerProvider(configured.Provider)
	require.Len(t, tracing.Tracer{}.Inject(t.Context(), client.Message{Topic: "orders"}).Headers, 1)
	only(t, recorder, "create orders")

	otel.SetTextMapPropagator(propagation.Baggage{})
	defer otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))
	require.Empty(t, tracing.Tracer{}.Inject(t.Context(), client.Message{Topic: "orders"}).Headers)
}

func TestOnlyFailuresAreErrors(t *testing.T) {
	busy := errors.New("busy")
	for outcome, errorType := range map[error]any{
		client.Snooze(time.Second, busy):       nil,
		client.Release(busy):                   nil,
		client.RetryIn(time.Second, busy):      "*errors.errorString",
		client.Dead(busy):                      "*errors.errorString",
		&protocol.Error{Code: protocol.Denied}: "DENIED",
	} {
		tracer, recorder := newTracer()
		handle := tracer.Handle(func(context.Context, *client.Delivery) error { return outcome })
		require.Same(t, outcome, handle(t.Context(), &client.Delivery{Record: client.Record{Topic: "orders"}}))
		span := only(t, recorder, "process orders")
		require.Equal(t, errorType != nil, span.Status().Code == codes.Error)
		require.Equal(t, errorType, attributesOf(span)["error.type"])
	}
}

func TestPanicIsAnError(t *testing.T) {
	tracer, recorder := newTracer()
	handle := tracer.Handle(func(context.Context, *client.Delivery) error { panic("bug") })
	require.PanicsWithValue(t, "bug", func() {
		require.NoError(t, handle(t.Context(), &client.Delivery{Record: client.Record{Topic: "orders"}}))
	})
	require.Equal(t, codes.Error, only(t, recorder, "process orders").Status().Code)
}

func TestMessageWithoutAValidContextStartsANewTrace(t *testing.T) {
	for _, headers := range [][]client.Header{nil, {{Name: "traceparent", Value: []byte("\xff garbage")}}} {
		synctest.Test(t, func(t *testing.T) {
			tracer, recorder := newTracer()
			c := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true}).Client(client.InterceptHandlers(tracer.Handle))
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("42"), Headers: headers})
			require.NoError(t, err)
			workUntilSuccess(t, c, "orders", func(context.Context, *client.Delivery) error { return nil })
			require.False(t, only(t, recorder, "process orders").Parent().IsValid())
		})
	}
}

func newTracer() (tracing.Tracer, *tracetest.SpanRecorder) {
	recorder := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder), sdktrace.WithSampler(sdktrace.AlwaysSample()))
	return tracing.Tracer{Provider: provider}, recorder
}

func attributesOf(span sdktrace.ReadOnlySpan) map[string]any {
	attributes := map[string]any{}
	for _, a := range span.Attributes() {
		attributes[string(a.Key)] = a.Value.AsInterface()
	}
	return attributes
}

func workUntilSuccess(t *testing.T, c *client.Client, topic string, handle client.Handler) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	q, err := c.Queue(topic, "workers")
	require.NoError(t, err)
	require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
		err := handle(ctx, d)
		if err == nil {
			stop()
		}
		return err
	}))
}

func named(recorder *tracetest.SpanRecorder, name string) (spans []sdktrace.ReadOnlySpan) {
	for _, span := range recorder.Ended() {
		if span.Name() == name {
			spans = append(spans, span)
		}
	}
	return spans
}

func only(t *testing.T, recorder *tracetest.SpanRecorder, name string) sdktrace.ReadOnlySpan {
	t.Helper()
	spans := named(recorder, name)
	require.Len(t, spans, 1, name)
	return spans[0]
}

func requireChild(t *testing.T, parent, child sdktrace.ReadOnlySpan) {
	t.Helper()
	require.Equal(t, parent.SpanContext().TraceID(), child.SpanContext().TraceID(), "%s is in another trace", child.Name())
	require.Equal(t, parent.SpanContext().SpanID(), child.Parent().SpanID(), "%s is not a child of %s", child.Name(), parent.Name())
}
