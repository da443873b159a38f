package client

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/protocol"
)

// Producer publishes messages. It is safe for concurrent use.
//
// A producer is idempotent: it sends unacknowledged batches again until DeliveryTimeout, and the broker stores each
// once. The messages of a partition are stored and acknowledged in the order in which they were passed in, also across
// reconnects and errors.
//
// Callbacks run one at a time on a goroutine of the producer. They may use the producer but must not wait for it: Flush
// and Close would deadlock, and so would Send if the buffer is full. They run in order for each partition, except that
// a failure can be reported early.
type Producer struct {
	c      *Client
	engine *producer.Producer
}

// NewProducer returns a producer. It sends nothing: topics are opened on first use, and created if the
// broker allows it.
func (c *Client) NewProducer(opts ...ProducerOption) (*Producer, error) {
	cfg, err := newProducerConfig(opts)
	if err != nil {
		return nil, err
	}
	if cfg.TransactionTimeout != 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "TransactionTimeout is an option of NewTransactionalProducer"}
	}
	return c.newProducer(cfg)
}

func (c *Client) newProducer(cfg producerConfig) (*Producer, error) {
	engine, err := c.producers.New(cfg.Config)
	if err != nil {
		return nil, err
	}
	return &Producer{c: c, engine: engine}, nil
}

// Send publishes a copy of a message and waits until it is acknowledged. If ctx ends first, an unsent
// message is withdrawn, and the *DeliveryError reports whether it had been sent.
//
// Errors: those of Async; the broker's error; *DeliveryError.
func (p *Producer) Send(ctx context.Context, m Message) (Ack, error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	var ack producer.Ack
	waiting, err := p.interceptSend(ctx, &m)
	if err == nil {
		ack, err = p.engine.Send(ctx, m.in())
	}
	waiting.report(Ack(ack), err) // not deferred, because a panic would look like a success
	return Ack(ack), err
}

// SendAll publishes messages in their order, and waits until just these are acknowledged. It returns an Ack for each.
//
//	acks, err := p.SendAll(ctx, events...)
//
// It is not a transaction; see SendAtomic. If any message fails, the error is a *SendAllError, which says which ones.
// After a message that Async would refuse, the later ones are not sent. If ctx ends first, the messages without an
// answer stay in the buffer, and have an unknown outcome.
func (p *Producer) SendAll(ctx context.Context, messages ...Message) ([]Ack, error) {
	acks, errs := p.sendAll(ctx, engineMessages(messages))
	return acks, sendAllError(errs)
}

// sendAll implements SendAll, and returns the outcome of each message.
func (p *Producer) sendAll(ctx context.Context, messages []producer.Message) (acks []Ack, errs []error) {
	type answer struct {
		index int
		ack   Ack
		err   error
	}
	answers := make(chan answer, len(messages)) // a callback may come after the return, so it does not write the results
	acks, errs = make([]Ack, len(messages)), make([]error, len(messages))
	unanswered := make([]bool, len(messages))

	accepted := 0
	for i, m := range messages {
		err := ctx.Err()
		if err == nil {
			err = p.AsyncContext(ctx, Message(m), func(ack Ack, err error) { answers <- answer{i, ack, err} })
		}
		if err != nil {
			errs[i] = err
			skipped := fmt.Errorf("not sent after messages[%d] failed: %w", i, err)
			for later := i + 1; later < len(errs); later++ {
				errs[later] = skipped
			}
			break
		}
		unanswered[i] = true
		accepted++
	}

	// Answers that have arrived count even if ctx has ended.
	for accepted > 0 && (ctx.Err() == nil || len(answers) > 0) {
		select {
		case a := <-answers:
			acks[a.index], errs[a.index], unanswered[a.index] = a.ack, a.err, false
			accepted--
		case <-ctx.Done():
		}
	}
	for i, m := range messages {
		if unanswered[i] {
			partition, _ := m.Partition.Number()
			errs[i] = &DeliveryError{Topic: m.Topic, Partition: partition, Sent: true, Reason: ctx.Err()}
		}
	}
	return acks, errs
}

// Async copies a message into the producer's buffer and returns. If done is not nil, it is called exactly
// once with the outcome. If the buffer is full, Async waits for room until the producer has made no
// progress for DeliveryTimeout, unless FailWhenFull is set.
//
// If Async returns an error, the message was not accepted and done is not called. Errors: ErrClosed,
// ErrBufferFull, TooLarge, BadName, UnknownPartition, BadRequest (lane, Delay, DeliverAt, TTL), Fenced.
func (p *Producer) Async(m Message, done func(Ack, error)) error {
	return p.async(context.Background(), &m, done)
}

// AsyncContext is Async with a context. Interceptors see the context, and it limits the wait for room in the buffer.
// It has no effect once the message is accepted.
func (p *Producer) AsyncContext(ctx context.Context, m Message, done func(Ack, error)) error {
	return p.async(ctx, &m, done)
}

func (p *Producer) async(ctx context.Context, m *Message, done func(Ack, error)) error {
	if len(p.c.intercept.sends) == 0 {
		return p.engine.Async(ctx, m.in(), recipient(done))
	}
	waiting, err := p.interceptSend(ctx, m)
	if err == nil {
		err = p.engine.Async(ctx, m.in(), waiting.before(done))
	}
	if err != nil {
		waiting.report(Ack{}, err)
	}
	return err
}

// callback is the application's function as a producer.Callback.
type callback func(Ack, error)

func (f callback) Complete(ack producer.Ack, err error) { f(Ack(ack), err) }

// recipient gives the outcome of a publish to done, which may be nil.
func recipient(done func(Ack, error)) producer.Recipient {
	if done == nil {
		return producer.Recipient{}
	}
	return producer.Recipient{Callback: callback(done)}
}

// AsyncBatch publishes a whole batch to one partition, with no work per record. If done is not nil, it is
// called exactly once, with the offset of the first record.
//
// The producer takes the records without copying them, and leaves b empty and ready to refill. If
// AsyncBatch returns an error, b is unchanged.
//
// Errors: those of Async; BadRequest for an empty batch.
func (p *Producer) AsyncBatch(topic string, partition uint32, b *Batch, done func(Ack, error)) error {
	ctx := context.Background()
	waiting, err := p.interceptBatch(ctx, topic, b)
	if err == nil {
		err = p.engine.AsyncBatch(ctx, topic, partition, b.in(), waiting.before(done))
	}
	if err != nil {
		waiting.report(Ack{}, err)
	}
	return err
}

// SendBatch is AsyncBatch that waits for the acknowledgement, which has the offset of the first record.
//
// Errors: those of AsyncBatch, which leave b unchanged; those of Send. A batch that is withdrawn because
// ctx ended is not restored to b.
func (p *Producer) SendBatch(ctx context.Context, topic string, partition uint32, b *Batch) (Ack, error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	var ack producer.Ack
	waiting, err := p.interceptBatch(ctx, topic, b)
	if err == nil {
		ack, err = p.engine.SendBatch(ctx, topic, partition, b.in())
	}
	waiting.report(Ack(ack), err)
	return Ack(ack), err
}

// Claim fences earlier producers with the same ProducerName in every partition of a topic, without waiting for a first
// message. To continue a predecessor's work, call Claim and then read the topic. used reports whether the name had been
// claimed or used before. When Claim returns nil, everything that those producers have published precedes any end
// position that is resolved afterwards. It retries transient errors until ctx ends, and some partitions may be claimed
// by then. Without ProducerName, it fails with protocol.BadRequest.
func (p *Producer) Claim(ctx context.Context, topic string) (used bool, err error) {
	if p.engine.Config().Name == "" {
		return false, &protocol.Error{Code: protocol.BadRequest, Detail: "Claim requires a named producer", Setting: "ProducerName"}
	}
	info, err := p.c.DescribeTopic(ctx, topic)
	if err != nil {
		return false, err
	}
	return p.engine.Claim(ctx, topic, len(info.Partitions))
}

// Buffered returns the number and total size of the messages whose outcome is pending.
func (p *Producer) Buffered() (records, bytes int) { return p.engine.Buffered() }

// Flush sends buffered messages immediately, and waits until all earlier messages have an outcome and
// their callbacks have returned.
//
// Errors: the context's error; an *UndeliveredError for messages without a callback that failed since the
// last Flush; protocol.LostSuffix as OnLostSuffix describes.
func (p *Producer) Flush(ctx context.Context) error { return p.engine.Flush(ctx) }

// Close stops accepting messages, sends the buffered ones and waits for their outcomes. If ctx ends first, the rest are
// reported as not sent or of unknown outcome. Every callback has returned when Close does.
//
// It returns an *UndeliveredError for messages that were still pending, or that failed earlier without a
// callback. Later calls return the same result.
func (p *Producer) Close(ctx context.Context) error { return p.engine.Close(ctx) }
