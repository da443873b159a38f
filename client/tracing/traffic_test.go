package tracing_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/tracing"
	"github.com/millrace-mq/millrace/protocol"
)

// service is a client with all interceptors, and the topic usage.
type service struct {
	*client.Client
	producer *client.Producer
	spans    *tracetest.SpanRecorder
	metrics  *sdkmetric.ManualReader
}

func startService(t *testing.T) service {
	tracer, spans := newTracer()
	metrics := sdkmetric.NewManualReader()
	tracer.MeterProvider = sdkmetric.NewMeterProvider(sdkmetric.WithReader(metrics))
	c := brokertest.Start(t, brokertest.Options{Memory: true, Pipe: true}).Client(
		client.InterceptSends(tracer.Send), client.InterceptBatches(tracer.SendBatch),
		client.InterceptHandlers(tracer.Handle), client.InterceptGroups(tracer.HandleGroup))
	_, err := c.EnsureTopic(t.Context(), "usage", client.TopicPartitions(1))
	require.NoError(t, err)
	p, err := c.NewProducer(client.NoTopicCreation())
	require.NoError(t, err)
	return service{c, p, spans, metrics}
}

// series returns the unit of a metric, and the value or number of samples of each series, by its attributes' values.
func (s service) series(t *testing.T, name string) (unit string, values map[string]int) {
	var collected metricdata.ResourceMetrics
	require.NoError(t, s.metrics.Collect(t.Context(), &collected))
	label := func(set attribute.Set) string {
		var words []string
		for _, a := range set.ToSlice() {
			if name := string(a.Key); !strings.HasPrefix(name, "server.") {
				words = append(words, strings.TrimPrefix(name, "messaging.")+"="+a.Value.AsString())
			}
		}
		address, _ := set.Value("server.address")
		require.NotEmpty(t, address.AsString(), "%s has no server.address", name)
		return strings.Join(words, " ")
	}
	values = map[string]int{}
	for _, m := range collected.ScopeMetrics[0].Metrics {
		if m.Name != name {
			continue
		}
		unit = m.Unit
		switch data := m.Data.(type) {
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				values[label(point.Attributes)] = int(point.Value)
			}
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				values[label(point.Attributes)] = int(point.Count)
				advised := []float64{.005, .01, .025, .05, .075, .1, .25, .5, .75, 1, 2.5, 5, 7.5, 10}
				require.Equal(t, advised, point.Bounds)
			}
		}
	}
	return unit, values
}

func TestSendSpansAndMetricsHaveTheOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := startService(t), t.Context()
		var batch client.Batch
		require.NoError(t, errors.Join(batch.Add(nil, []byte("a")), batch.Add(nil, []byte("b"))))
		_, err := s.producer.SendBatch(ctx, "usage", 0, &batch)
		require.NoError(t, err)
		stored := []client.Header{{Name: "traceparent", Value: []byte(storedParent)}}
		_, err = s.producer.Send(ctx, client.Message{Topic: "usage", Headers: stored})
		require.NoError(t, err)
		require.NoError(t, s.producer.Async(client.Message{Topic: "missing"}, nil))
		require.ErrorIs(t, s.producer.Flush(ctx), protocol.UnknownTopic)
		require.ErrorIs(t, s.producer.Async(client.Message{Topic: "b a d"}, nil), protocol.BadName)

		refused := only(t, s.spans, "send missing")
		require.Equal(t, codes.Error, refused.Status().Code)
		require.Equal(t, "UNKNOWN_TOPIC", attributesOf(refused)["error.type"])
		require.Equal(t, codes.Error, only(t, s.spans, "send").Status().Code)
		sent := named(s.spans, "send usage")
		require.Len(t, sent, 2)
		require.EqualValues(t, 2, attributesOf(sent[0])["messaging.batch.message_count"])
		require.EqualValues(t, 2, attributesOf(sent[1])["messaging.millrace.offset"])
		require.Equal(t, trace.SpanKindClient, sent[1].SpanKind())
		require.Contains(t, storedParent, sent[1].Links()[0].SpanContext.TraceID().String())

		unit, values := s.series(t, "messaging.client.sent.messages")
		require.Equal(t, "{message}", unit)
		require.Equal(t, map[string]int{
			"destination.name=usage operation.name=send system=millrace":                            3,
			"error.type=UNKNOWN_TOPIC destination.name=missing operation.name=send system=millrace": 1,
			"error.type=BAD_NAME operation.name=send system=millrace":                               1,
		}, values)
		unit, values = s.series(t, "messaging.client.operation.duration")
		require.Equal(t, "s", unit)
		const succeeded = "destination.name=usage operation.name=send operation.type=send system=millrace"
		require.Equal(t, 2, values[succeeded])
	})
}

func TestErrorTypeTellsACancellationFromAClosedProducer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startService(t)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, s.producer.SendAtomic(ctx, client.Message{Topic: "usage"}), context.Canceled)
		require.NoError(t, s.producer.Close(t.Context()))
		require.ErrorIs(t, s.producer.Async(client.Message{Topic: "usage"}, nil), client.ErrClosed)

		sent := named(s.spans, "send usage")
		require.Len(t, sent, 2)
		require.Equal(t, "canceled", attributesOf(sent[0])["error.type"])
		require.Equal(t, "closed", attributesOf(sent[1])["error.type"])
	})
}

func TestAGroupsCallWithoutRecordsReachesItsHandler(t *testing.T) {
	refuse := func(context.Context, []*client.Record) error { return protocol.Denied }
	require.ErrorIs(t, tracing.Tracer{}.HandleGroup(refuse)(t.Context(), nil), protocol.Denied)
}

func TestGroupsAndQueuesHaveProcessSpansAndMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 200
		s := startService(t)
		// They share a frame, so the first call gets them all.
		together := slices.Repeat([]client.Message{{Topic: "usage", Value: []byte("x")}}, messages)
		require.NoError(t, s.producer.SendAtomic(t.Context(), together...))

		g, err := s.JoinGroup("totals", []string{"usage"}, client.InitialPosition(protocol.Start))
		require.NoError(t, err)
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var calls []int
		require.NoError(t, g.Work(ctx, func(_ context.Context, records []*client.Record) error {
			if calls = append(calls, len(records)); len(calls) == 2 { // the first call is small
				return &protocol.Error{Code: protocol.Denied}
			}
			return nil
		}))
		require.Equal(t, messages, calls[0]+calls[1])

		spans := named(s.spans, "process usage")
		require.Len(t, spans, len(calls))
		require.Equal(t, codes.Error, spans[1].Status().Code)
		require.Equal(t, "totals", attributesOf(spans[1])["messaging.consumer.group.name"])
		require.EqualValues(t, calls[1], attributesOf(spans[1])["messaging.batch.message_count"])
		require.Len(t, spans[1].Links(), 128)
		require.Zero(t, spans[1].DroppedLinks())
		first := named(s.spans, "send usage")[0]
		require.Equal(t, first.SpanContext().SpanID(), spans[0].Links()[0].SpanContext.SpanID())

		const group = "consumer.group.name=totals destination.name=usage operation.name=process system=millrace"
		_, values := s.series(t, "messaging.client.consumed.messages")
		require.Equal(t, map[string]int{group: messages, "error.type=DENIED " + group: calls[1]}, values)
		unit, values := s.series(t, "messaging.process.duration")
		require.Equal(t, "s", unit)
		require.Equal(t, map[string]int{group: len(calls) - 1, "error.type=DENIED " + group: 1}, values)

		workUntilSuccess(t, s.Client, "usage", func(context.Context, *client.Delivery) error { return nil })
		_, values = s.series(t, "messaging.client.consumed.messages")
		require.Contains(t, values,
			"destination.name=usage destination.subscription.name=workers operation.name=process system=millrace")
	})
}
