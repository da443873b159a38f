package producer

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Callback gets the outcome of a message or batch, on the producer's callback goroutine. It is an interface so that a
// function of the application's own Ack type becomes one without an allocation.
type Callback interface{ Complete(Ack, error) }

// CallbackFunc makes a function a Callback.
type CallbackFunc func(Ack, error)

// Complete calls f.
func (f CallbackFunc) Complete(ack Ack, err error) { f(ack, err) }

// Recipient says who gets the outcome of an asynchronous publish. The zero value is nobody.
type Recipient struct {
	Callback     Callback
	OnlyObserves bool // the callback serves only client.AfterSend, so Flush must still report a failure
}

func (r Recipient) entry() entry { return entry{fn: r.Callback, onlyObserved: r.OnlyObserves} }

// Async copies a message into the buffer. ctx limits the wait for room, and may be a HandlerContext.
func (p *Producer) Async(ctx context.Context, m *Message, to Recipient) error {
	if !handles(ctx, m.Topic) && p.joinOpenBatch(m, to) {
		return nil
	}
	return p.publish(ctx, p.cfg.Timeout, m, to.entry())
}

// AsyncBatch is Async for a batch, which it leaves empty unless it fails.
func (p *Producer) AsyncBatch(ctx context.Context, topic string, partition uint32, b *Batch, to Recipient) error {
	return p.publishBatch(ctx, p.cfg.Timeout, topic, partition, b, to.entry())
}

// Send publishes a message, and waits for its outcome until ctx ends.
func (p *Producer) Send(ctx context.Context, m *Message) (Ack, error) {
	w := p.getWaiter()
	if err := p.publish(ctx, 0, m, entry{w: w}); err != nil {
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return Ack{}, err
	}
	return p.await(ctx, w, m.Topic, m.Partition.orZero())
}

// SendBatch is Send for a batch.
func (p *Producer) SendBatch(ctx context.Context, topic string, partition uint32, b *Batch) (Ack, error) {
	w := p.getWaiter()
	if err := p.publishBatch(ctx, 0, topic, partition, b, entry{w: w}); err != nil {
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return Ack{}, err
	}
	return p.await(ctx, w, topic, partition)
}

// getWaiter returns a spare waiter or a new one.
func (p *Producer) getWaiter() *waiter {
	if w := p.spareWaiters.Take(); w != nil {
		return w
	}
	return &waiter{result: make(chan outcome, 1)}
}

// await waits for the outcome of the message of a Send, which arrives in w. If ctx ends first, it takes the message
// back unless that was already sent, and the error says which happened. topic and partition are for that error.
func (p *Producer) await(ctx context.Context, w *waiter, topic string, partition uint32) (Ack, error) {
	select {
	case o := <-w.result:
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return o.ack, o.err
	case <-ctx.Done():
	}
	// ctx has ended. Try to take the message back; if that fails, it has been sent.
	t, err := p.topic(topic)
	sent := err != nil || !t.withdraw(w)
	select {
	case o := <-w.result: // the outcome arrived concurrently
		return o.ack, o.err
	default:
	}
	// A batch in flight may still refer to w, so w is not reused.
	failed := Failure{Topic: topic, Partition: partition, Sent: sent, Reason: ctx.Err()}
	if w.pausedBy != nil { // the message was waiting out a refusal, which is the real cause
		failed.Partition, failed.Last = w.partition, w.pausedBy
	}
	return Ack{}, p.set.Errors.Delivery(failed)
}

// publish validates a message, reserves buffer space and routes the message to a pipeline. It waits for room until ctx
// ends, and at most for limit unless that is 0.
func (p *Producer) publish(ctx context.Context, limit time.Duration, m *Message, e entry) error {
	t, err := p.topic(m.Topic)
	if err != nil {
		return err
	}
	if err := m.check(); err != nil {
		return err
	}
	size := m.Size()
	if size > protocol.MaxMessageBytes {
		return tooLargeForAnyTopic(size)
	}
	var a attributes
	if !m.plain() {
		if err := p.checkID(m); err != nil {
			return err
		}
		if a, err = m.attributes(p.set.Now()); err != nil {
			return err
		}
	}
	if why := p.fenced.Load(); why != nil {
		return *why
	}
	e.emitted = handles(ctx, m.Topic) // a handler may publish to its own topic although that is full
	bytes := size + recordOverhead
	if err := p.reserve(ctx, limit, 1, bytes); err != nil {
		return err
	}
	for t != nil { // repeats only if the producer has just forgotten the topic as unused
		if err = t.add(m, a, e, bytes); err == nil {
			return nil
		}
		t, err = p.successor(t, err)
	}
	p.release(1, bytes)
	return err
}

// publishBatch validates a batch, reserves buffer space and queues the batch. It waits for room as publish does.
func (p *Producer) publishBatch(ctx context.Context, limit time.Duration, topic string, partition uint32, b *Batch, e entry) error {
	n := b.Len()
	if n == 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "empty batch"}
	}
	if partition >= protocol.MaxPartitions {
		return BadPartition(topic, partition)
	}
	t, err := p.topic(topic)
	if err != nil {
		return err
	}
	if why := p.fenced.Load(); why != nil { // a newer producer has taken the name
		return *why
	}
	e.emitted = handles(ctx, topic) // a handler may publish to its own topic although that is full
	bytes := b.Size()
	if err := p.reserve(ctx, limit, n, bytes); err != nil {
		return err
	}
	for t != nil { // repeats only if the producer has just forgotten the topic as unused
		if err = t.addBatch(partition, b, e, bytes); err == nil {
			return nil
		}
		t, err = p.successor(t, err)
	}
	p.release(n, bytes)
	return err
}

// successor handles a race with retire: a publish may look up a topic just before the producer forgets that topic as
// unused. If t refused the message for that reason, successor returns a new topic of the same name to try. Otherwise it
// returns nil and err.
func (p *Producer) successor(t *topic, err error) (*topic, error) {
	if !t.retired.Load() {
		return nil, err
	}
	return p.topic(t.name)
}

// joinOpenBatch is a shortcut of Async for the most common message: one without headers and attributes, which only has
// to be copied into a batch that waits to be sent. It reports whether it has accepted m. If not, it has changed nothing,
// and publish handles the message and its errors.
func (p *Producer) joinOpenBatch(m *Message, to Recipient) bool {
	t := p.lastTopic.Load()
	if t == nil || t.name != m.Topic || len(m.Headers) > 0 || !m.plain() || p.cfg.KeyHash != nil { // the application's hash must run only once
		return false
	}
	l := t.existingPipelineOf(m)
	if l == nil || p.fenced.Load() != nil {
		return false
	}
	size := len(m.Key) + len(m.Value)
	bytes := size + recordOverhead

	p.mu.Lock()
	b := l.open
	fits := b != nil && b.attr == attributes{} && b.records+1 < p.cfg.BatchRecords && b.frame.Size()+bytes < p.cfg.BatchBytes
	// Only publish reports errors, waits for room and starts a send, so leave those cases to it.
	if !fits || l.acceptErr() != nil || l.exceedsLimit(size) || !l.sendsLater(l.queued+bytes) || !p.budget.Take(1, bytes) {
		p.mu.Unlock()
		return false
	}
	if err := b.put(m, nil, to.entry(), bytes); err != nil { // the key is too long: give the buffer space back
		p.due.records++
		p.due.bytes += bytes
		p.unlock(byWriter)
		return false
	}
	l.queued += bytes
	p.mu.Unlock()
	return true
}

// existingPipelineOf returns the pipeline of the partition that a plain message goes to, for the shortcut
// joinOpenBatch. It creates nothing, and returns nil if the partition has not been used or the number of partitions is
// not known yet.
func (t *topic) existingPipelineOf(m *Message) *pipeline {
	n := t.partitions.Load()
	if n == 0 {
		return nil
	}
	return t.existingPipeline(t.choose(m, &attributes{}, n))
}
