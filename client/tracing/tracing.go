// Package tracing gives a client OpenTelemetry's spans and metrics for messaging. It carries a trace from a producer
// to its consumers in the headers of messages.
//
//	var t tracing.Tracer
//	c, err := client.Open(ctx, addr,
//		client.InterceptSends(t.Send), client.InterceptBatches(t.SendBatch),
//		client.InterceptHandlers(t.Handle), client.InterceptGroups(t.HandleGroup))
//
// It is a module of its own, so that other users of the client do not depend on OpenTelemetry.
package tracing

import (
	"context"
	"slices"
	"strconv"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/millrace-mq/millrace/client"
)

const (
	scope      = "github.com/millrace-mq/millrace/client/tracing"
	typeHeader = "x-job-type"
	maxLinks   = 128 // the SDK drops further ones by default
)

var w3c = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})

// jobCreation is the key of a context's value, which is the ID of the span in the running job's headers.
type jobCreation struct{}

// Tracer records the spans and metrics of producers, workers and groups. Its zero value is ready to use.
type Tracer struct {
	// Provider is the global one by default.
	Provider trace.TracerProvider

	// MeterProvider is the global one by default.
	MeterProvider metric.MeterProvider

	// Propagator is the global one by default. If the program has set none, it is W3C's trace context and baggage.
	Propagator propagation.TextMapPropagator
}

// Send is a client.SendInterceptor, which never fails. It records a span that ends with the outcome of the publish,
// and puts it into the message's headers as Inject does. Producer.Async has no context, so use AsyncContext.
func (t Tracer) Send(ctx context.Context, m client.Message) (client.Message, error) {
	if t.onlyMeasures(ctx) {
		t.instruments().sendsTo(target{client.ServerAddr(ctx), m.Topic}).observe(ctx)
		return m, nil
	}
	return t.traceSend(ctx, m), nil
}

// traceSend is Send with a span.
func (t Tracer) traceSend(ctx context.Context, m client.Message) client.Message {
	var send operation
	topic := m.Topic
	if !client.AfterSend(ctx, func(ack client.Ack, err error) { t.endSend(send, topic, 1, ack, err) }) {
		return t.Inject(ctx, m) // no producer is calling, so no outcome would end the span
	}
	id := trace.WithAttributes(optional(semconv.MessagingMessageIDKey, m.ID)...)
	if kept := t.keptContext(ctx, m); kept.IsValid() {
		// By the conventions, a span is a producer only if consumers will refer to it.
		link := trace.WithLinks(trace.Link{SpanContext: kept})
		send = t.start(ctx, "send", topic, trace.WithSpanKind(trace.SpanKindClient), id, link)
		return m
	}
	send = t.start(ctx, "send", topic, trace.WithSpanKind(trace.SpanKindProducer), id)
	return t.withContext(send.ctx, m)
}

// SendBatch is a client.BatchInterceptor, which never fails. It records one span for the batch. The messages are
// already encoded, so they do not get its context.
func (t Tracer) SendBatch(ctx context.Context, topic string, b *client.Batch) error {
	var send operation
	messages := b.Len()
	if client.AfterSend(ctx, func(ack client.Ack, err error) { t.endSend(send, topic, messages, ack, err) }) {
		size := trace.WithAttributes(semconv.MessagingBatchMessageCount(messages))
		send = t.start(ctx, "send", topic, trace.WithSpanKind(trace.SpanKindClient), size)
	}
	return nil
}

// Inject records the creation of a message as a span, and returns the message with that span in its headers. Call it
// for a message that does not go through a producer, such as a row of an outbox.
//
// A message that already has a trace context keeps it, and gets no span. Headers that a handler has copied from its
// job do not count, so a forwarded message becomes the job's child.
func (t Tracer) Inject(ctx context.Context, m client.Message) client.Message {
	if t.keptContext(ctx, m).IsValid() {
		return m
	}
	id := trace.WithAttributes(optional(semconv.MessagingMessageIDKey, m.ID)...)
	create := t.start(ctx, "create", m.Topic, trace.WithSpanKind(trace.SpanKindProducer), id)
	defer create.span.End()
	return t.withContext(create.ctx, m)
}

// keptContext returns the span in a message's headers, unless a handler has copied that from its job.
func (t Tracer) keptContext(ctx context.Context, m client.Message) trace.SpanContext {
	stored := t.creationOf(m.Headers)
	if ctx.Value(jobCreation{}) == stored.SpanID() {
		return trace.SpanContext{}
	}
	return stored
}

// withContext returns the message with the span and the baggage of ctx in its headers.
func (t Tracer) withContext(ctx context.Context, m client.Message) client.Message {
	carrier := propagation.MapCarrier{}
	t.propagator().Inject(ctx, carrier)
	for name, value := range carrier {
		m.SetHeader(name, []byte(value))
	}
	return m
}

// Handle is a client.HandlerInterceptor. It runs each attempt of a job in a span, whose parent is the span in the
// message's headers. A snooze or a release is not an error.
func (t Tracer) Handle(next client.Handler) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		headers := d.HeaderList()
		creation := t.creationOf(headers)
		what := delivered{topic: d.Topic, counts: []topicCount{{d.Topic, 1}}}
		what.consumer = optional(semconv.MessagingDestinationSubscriptionNameKey, d.Queue())
		origin := trace.WithNewRoot() // a span around Queue.Work would collect all jobs without a context
		if creation.IsValid() {
			origin = trace.WithLinks(trace.Link{SpanContext: creation})
		}
		attributes := trace.WithAttributes(append(jobAttributes(d, headers), what.consumer...)...)
		ctx = context.WithValue(t.Extract(ctx, headers), jobCreation{}, creation.SpanID())
		o := t.start(ctx, "process", d.Topic, trace.WithSpanKind(trace.SpanKindConsumer), origin, attributes)
		return t.process(o, what, func(ctx context.Context) error { return next(ctx, d) })
	}
}

// HandleGroup is a client.GroupInterceptor. It runs each call in a span that starts a trace, and that links to the
// spans in the headers of its first 128 records. A snooze or a release is not an error.
func (t Tracer) HandleGroup(next client.GroupHandler) client.GroupHandler {
	return func(ctx context.Context, records []*client.Record) error {
		what := delivered{counts: countByTopic(records)}
		what.consumer = optional(semconv.MessagingConsumerGroupNameKey, client.GroupCallOf(ctx).Group)
		if len(what.counts) == 1 {
			what.topic = what.counts[0].topic
		}
		o := t.start(ctx, "process", what.topic,
			trace.WithSpanKind(trace.SpanKindConsumer),
			trace.WithNewRoot(),
			trace.WithLinks(t.linksOf(records)...),
			trace.WithAttributes(what.consumer...),
			trace.WithAttributes(semconv.MessagingBatchMessageCount(len(records))))
		return t.process(o, what, func(ctx context.Context) error { return next(ctx, records) })
	}
}

func countByTopic(records []*client.Record) (counts []topicCount) {
	i := -1 // the index of the previous record's topic
	for _, r := range records {
		if i < 0 || counts[i].topic != r.Topic {
			i = slices.IndexFunc(counts, func(c topicCount) bool { return c.topic == r.Topic })
		}
		if i < 0 {
			i = len(counts)
			counts = append(counts, topicCount{topic: r.Topic})
		}
		counts[i].messages++
	}
	return counts
}

// linksOf examines only the first records, so that its cost does not grow with a member's lag.
func (t Tracer) linksOf(records []*client.Record) (links []trace.Link) {
	for _, r := range records[:min(len(records), maxLinks)] {
		if len(r.Headers) == 0 {
			continue
		}
		if creation := t.creationOf(r.HeaderList()); creation.IsValid() {
			attributes := append(position(r.Partition, r.Offset), destination(r.Topic)...)
			links = append(links, trace.Link{SpanContext: creation, Attributes: attributes})
		}
	}
	return links
}

// Extract adds the trace context and the baggage of a message's headers to ctx. Call it with Record.HeaderList to
// continue the trace of one record, in a group's handler or in a loop over Read, Batches or Deliveries.
func (t Tracer) Extract(ctx context.Context, headers []client.Header) context.Context {
	return t.propagator().Extract(ctx, carrierOf(headers))
}

// creationOf returns the span in a message's headers, which is not valid if there is none.
func (t Tracer) creationOf(headers []client.Header) trace.SpanContext {
	return trace.SpanContextFromContext(t.Extract(context.Background(), headers))
}

func (t Tracer) propagator() propagation.TextMapPropagator {
	if t.Propagator != nil {
		return t.Propagator
	}
	// Go's default propagates nothing, unlike those of Python and Node.js.
	if global := otel.GetTextMapPropagator(); len(global.Fields()) > 0 {
		return global
	}
	return w3c
}

func carrierOf(headers []client.Header) propagation.MapCarrier {
	carrier := propagation.MapCarrier{}
	for _, h := range headers {
		carrier[h.Name] = string(h.Value)
	}
	return carrier
}

func position(partition uint32, offset uint64) []attribute.KeyValue {
	return []attribute.KeyValue{
		semconv.MessagingDestinationPartitionID(strconv.Itoa(int(partition))),
		attribute.Int64("messaging.millrace.offset", int64(offset)),
	}
}

// ackAttributes says where a message was stored, if the Ack has that.
func ackAttributes(ack client.Ack) []attribute.KeyValue {
	if ack.Offset == client.NoOffset || ack.Scheduled() {
		return nil
	}
	return position(ack.Partition, ack.Offset)
}

func jobAttributes(d *client.Delivery, headers []client.Header) []attribute.KeyValue {
	return slices.Concat(position(d.Partition, d.Offset),
		[]attribute.KeyValue{attribute.Int("messaging.millrace.attempt", d.Attempt)},
		optional(semconv.MessagingMessageIDKey, d.MessageID()),
		optional("messaging.millrace.task", carrierOf(headers)[typeHeader]))
}

// optional returns the attribute unless its value is empty.
func optional(key attribute.Key, value string) []attribute.KeyValue {
	if value == "" {
		return nil
	}
	return []attribute.KeyValue{key.String(value)}
}
