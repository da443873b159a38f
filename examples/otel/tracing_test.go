package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
)

func TestConsumerSpanContinuesTheProducersTrace(t *testing.T) {
	tracer, recorder := newTracer()
	require.NoError(t, run(t.Context(), brokertest.Start(t).Addr(), tracer))

	request, create, process := only(t, recorder, "sign up"), only(t, recorder, "create welcome"), only(t, recorder, "process welcome")
	requireChild(t, request, create)
	requireChild(t, create, process)
	require.True(t, process.Parent().IsRemote(), "the parent came from the message")
	require.Equal(t, trace.SpanKindProducer, create.SpanKind())
	require.Equal(t, trace.SpanKindConsumer, process.SpanKind())
}

func TestTraceSurvivesADelayARetryAndAForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracer, recorder := newTracer()
		c := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true}).
			Client(client.InterceptSends(traceSends(tracer)), client.InterceptHandlers(traceHandlers(tracer)))
		_, err := c.EnsureTopic(t.Context(), "orders", client.TopicPartitions(4))
		require.NoError(t, err)
		p, err := c.NewProducer()
		require.NoError(t, err)

		// Headers as a program in another language would set them, and no span in the context.
		m := client.Message{Topic: "orders", Value: []byte("42"), Delay: time.Second}
		m.SetHeader("traceparent", []byte("00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"))
		m.SetHeader("baggage", []byte("tenant=acme"))
		_, err = p.Send(t.Context(), m)
		require.NoError(t, err)

		workUntilSuccess(t, c, "orders", func(ctx context.Context, d *client.Delivery) error {
			if d.Attempt == 1 {
				return errors.New("database is down")
			}
			return d.AckAndSend(ctx, p, d.Forward("invoices"))
		})
		var tenant string
		workUntilSuccess(t, c, "invoices", func(ctx context.Context, _ *client.Delivery) error {
			tenant = baggage.FromContext(ctx).Member("tenant").Value()
			return nil
		})

		first, attempts := only(t, recorder, "create orders"), named(recorder, "process orders")
		require.Equal(t, "0123456789abcdef0123456789abcdef", first.SpanContext().TraceID().String())
		require.Len(t, attempts, 2)
		requireChild(t, first, attempts[0])
		requireChild(t, first, attempts[1])
		require.Equal(t, sdktrace.Status{Code: codes.Error, Description: "database is down"}, attempts[0].Status())
		require.Zero(t, attempts[1].Status())
		requireChild(t, attempts[1], only(t, recorder, "create invoices"))
		requireChild(t, only(t, recorder, "create invoices"), only(t, recorder, "process invoices"))
		require.Equal(t, "acme", tenant)
	})
}

func TestOnlyFailuresAreErrors(t *testing.T) {
	busy := errors.New("busy")
	for outcome, want := range map[error]codes.Code{
		client.Snooze(time.Second, busy):  codes.Unset,
		client.Release(busy):              codes.Unset,
		client.RetryIn(time.Second, busy): codes.Error,
		client.Dead(busy):                 codes.Error,
	} {
		tracer, recorder := newTracer()
		handle := traceHandlers(tracer)(func(context.Context, *client.Delivery) error { return outcome })
		require.Same(t, outcome, handle(t.Context(), &client.Delivery{Record: client.Record{Topic: "orders"}}))
		require.Equal(t, want, only(t, recorder, "process orders").Status().Code)
	}
}

func TestMessageWithoutAValidContextStartsANewTrace(t *testing.T) {
	for _, headers := range [][]client.Header{nil, {{Name: "traceparent", Value: []byte("\xff garbage")}}} {
		synctest.Test(t, func(t *testing.T) {
			tracer, recorder := newTracer()
			c := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true}).Client(client.InterceptHandlers(traceHandlers(tracer)))
			p, err := c.NewProducer()
			require.NoError(t, err)
			_, err = p.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("42"), Headers: headers})
			require.NoError(t, err)
			workUntilSuccess(t, c, "orders", func(context.Context, *client.Delivery) error { return nil })
			require.False(t, only(t, recorder, "process orders").Parent().IsValid())
		})
	}
}

func newTracer() (trace.Tracer, *tracetest.SpanRecorder) {
	recorder := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder), sdktrace.WithSampler(sdktrace.AlwaysSample()))
	return provider.Tracer("test"), recorder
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
