package tracing_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/tracing"
)

// startMeasuredService starts a service that has metrics, and no tracer provider.
func startMeasuredService(t testing.TB, options ...brokertest.Options) service {
	metrics := sdkmetric.NewManualReader()
	tracer := tracing.Tracer{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(metrics))}
	c := brokertest.Start(t, options...).Client(client.InterceptSends(tracer.Send))
	p, err := c.NewProducer(client.Linger(time.Minute)) // a burst stays pending until Flush
	require.NoError(t, err)
	return service{Client: c, producer: p, metrics: metrics}
}

func TestMetricsWithoutTracingCountEachPublishWithFewAllocations(t *testing.T) {
	const burst, runs = 2000, 5
	s := startMeasuredService(t, brokertest.Options{Memory: true, Pipe: true})
	m := client.Message{Topic: "usage", Value: []byte("x")}
	allocations := testing.AllocsPerRun(runs, func() {
		for range burst {
			if err := s.producer.AsyncContext(t.Context(), m, nil); err != nil {
				t.Fatal(err)
			}
		}
		require.NoError(t, s.producer.Flush(t.Context()))
	})
	require.Less(t, allocations/burst, 5.0)
	require.Error(t, s.producer.Async(client.Message{Topic: "usage", Delay: -1}, nil))

	_, values := s.series(t, "messaging.client.sent.messages")
	const sent = "destination.name=usage operation.name=send system=millrace"
	require.Equal(t, map[string]int{sent: burst * (runs + 1), "error.type=BAD_REQUEST " + sent: 1}, values)

	_, values = s.series(t, "messaging.client.operation.duration")
	timed := values["destination.name=usage operation.name=send operation.type=send system=millrace"]
	require.GreaterOrEqual(t, timed, 1000*(runs+1), "the first of each burst are all timed")
	require.Less(t, timed, burst*(runs+1))
}
