package tracing

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/semconv/v1.44.0/messagingconv"

	"github.com/millrace-mq/millrace/client"
)

// Timing a publish costs more than the publish itself does in a large batch. So while a topic has more than maxAllTimed
// publishes pending, only a random sample of further ones is timed.
const (
	maxAllTimed = 1000
	timedOneIn  = 128
)

// maxTargets bounds the attributes that are kept for reuse. It is the SDK's default limit on a metric's series.
const maxTargets = 2000

// The conventions advise these bounds in seconds, but messagingconv does not set them.
var buckets = metric.WithExplicitBucketBoundaries(
	0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)

// instruments are the metrics of one provider.
type instruments struct {
	provider    metric.MeterProvider
	sent        messagingconv.ClientSentMessages
	consumed    messagingconv.ClientConsumedMessages
	sendTime    messagingconv.ClientOperationDuration
	processTime messagingconv.ProcessDuration

	lastSends atomic.Pointer[sendMetrics] // most publishes repeat the last topic
	mu        sync.RWMutex
	sends     map[target]*sendMetrics // guarded by mu; at most maxTargets
}

// lastInstruments saves creating them for each message, because a Tracer is a value that keeps no state.
var lastInstruments atomic.Pointer[instruments]

func (t Tracer) instruments() *instruments {
	provider := t.MeterProvider
	if provider == nil {
		provider = otel.GetMeterProvider()
	}
	last := lastInstruments.Load()
	if last != nil && last.provider == provider {
		return last
	}
	meter := provider.Meter(scope, metric.WithSchemaURL(semconv.SchemaURL))
	made := &instruments{provider: provider, sends: make(map[target]*sendMetrics)}
	var errs [4]error // an instrument that fails records nothing
	made.sent, errs[0] = messagingconv.NewClientSentMessages(meter)
	made.consumed, errs[1] = messagingconv.NewClientConsumedMessages(meter)
	made.sendTime, errs[2] = messagingconv.NewClientOperationDuration(meter, buckets)
	made.processTime, errs[3] = messagingconv.NewProcessDuration(meter, buckets)
	if err := errors.Join(errs[:]...); err != nil {
		otel.Handle(err)
	}
	if reflect.ValueOf(provider).Comparable() { // otherwise the comparison above would panic
		lastInstruments.Store(made)
	}
	return made
}

// target is where messages are published.
type target struct{ addr, topic string }

// sendMetrics records the publishes to one target. Building a set of attributes costs several times as much as a publish,
// so those of a success are built once.
type sendMetrics struct {
	target
	of    *instruments
	about []attribute.KeyValue
	sent  []metric.AddOption
	took  []metric.RecordOption

	untimed    func(client.Ack, error) // count, allocated once
	pending    atomic.Int64            // publishes that observe has seen, and that have no outcome yet
	unrecorded atomic.Int64            // see count
}

// sendsTo returns the metrics of a target.
func (m *instruments) sendsTo(to target) *sendMetrics {
	if last := m.lastSends.Load(); last != nil && last.target == to {
		return last
	}
	m.mu.RLock()
	s := m.sends[to]
	m.mu.RUnlock()
	if s == nil {
		s = &sendMetrics{target: to, of: m}
		s.about = slices.Concat(server(to.addr), destination(to.topic),
			[]attribute.KeyValue{semconv.MessagingSystemKey.String(system), semconv.MessagingOperationName("send")})
		s.sent, s.took = s.options(nil)
		s.untimed = s.count
		m.mu.Lock()
		if len(m.sends) == maxTargets {
			clear(m.sends)
		}
		m.sends[to] = s
		m.mu.Unlock()
	}
	m.lastSends.Store(s)
	return s
}

// options returns the attributes of the counter and of the histogram for a publish that has ended with err.
func (s *sendMetrics) options(err error) ([]metric.AddOption, []metric.RecordOption) {
	attributes := slices.Concat(s.about, failureOf(err))
	sent := metric.WithAttributes(attributes...)
	took := metric.WithAttributes(append(attributes, semconv.MessagingOperationTypeSend)...)
	return []metric.AddOption{sent}, []metric.RecordOption{took}
}

// observe records the outcome of the publish whose interceptor has ctx.
func (s *sendMetrics) observe(ctx context.Context) {
	done := s.untimed
	if s.pending.Add(1) <= maxAllTimed || rand.N(timedOneIn) == 0 {
		began := time.Now()
		done = func(_ client.Ack, err error) {
			s.pending.Add(-1)
			s.record(context.Background(), 1, time.Since(began).Seconds(), err)
			s.flush()
		}
	}
	if !client.AfterSend(ctx, done) {
		s.pending.Add(-1)
	}
}

// count records the outcome of a publish that was not timed. Successes are added up, until a timed publish or the last
// pending one ends.
func (s *sendMetrics) count(_ client.Ack, err error) {
	if err == nil {
		s.unrecorded.Add(1)
	} else {
		sent, _ := s.options(err)
		s.of.sent.Inst().Add(context.Background(), 1, sent...)
	}
	if s.pending.Add(-1) == 0 {
		s.flush()
	}
}

// flush records the successes that count has added up.
func (s *sendMetrics) flush() {
	if n := s.unrecorded.Swap(0); n > 0 {
		s.of.sent.Inst().Add(context.Background(), n, s.sent...)
	}
}

// record counts a publish of that many messages.
func (s *sendMetrics) record(ctx context.Context, messages int, seconds float64, err error) {
	sent, took := s.sent, s.took
	if err != nil {
		sent, took = s.options(err)
	}
	s.of.sent.Inst().Add(ctx, int64(messages), sent...)
	s.of.sendTime.Inst().Record(ctx, seconds, took...)
}

// server returns the attributes of a broker's address, which may be empty. With client.Dialer, it need not have a port.
func server(addr string) []attribute.KeyValue {
	host, portText, err := net.SplitHostPort(addr)
	port, portErr := strconv.Atoi(portText)
	if err != nil || portErr != nil {
		return optional(semconv.ServerAddressKey, addr)
	}
	return append(optional(semconv.ServerAddressKey, host), semconv.ServerPort(port))
}
