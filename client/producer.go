package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// Producer publishes messages. It is safe for concurrent use.
//
// A producer is idempotent. It numbers its batches in each partition, and after a lost connection or a
// broker restart it sends unacknowledged ones again until DeliveryTimeout. The broker stores each once,
// and answers a duplicate with the original offset (Ack.Duplicate). After the timeout, sent messages fail
// with protocol.UnknownOutcome and the partition's numbering restarts. With Unnumbered a retried message
// may be stored twice, and NoRetry never retries.
//
// The messages of a partition are stored and acknowledged in the order in which they were passed in, also
// across reconnects and errors.
//
// Every topic is polled each 5 s, so new partitions and limits apply within that time. A key may move to
// another partition then; its later messages can overtake earlier ones.
//
// Of two producers with one ProducerName, the later fences the earlier in each partition that it publishes
// to. A producer that got protocol.Fenced accepts no more messages for any partition.
//
// Callbacks run one at a time on a goroutine of the producer, in order per partition, with no lock held.
// They may use the producer but must not wait for it: Flush and Close would deadlock, and so would Send if
// the buffer is full. Async returns ErrBufferFull after DeliveryTimeout at the latest. A message counts
// toward MaxBuffered until its callback returns.
type Producer struct {
	// immutable
	c                *Client
	cfg              producerConfig
	start            time.Time
	eager            int // queued bytes from which a pipeline sends although runs are in flight
	sendInterceptors []SendInterceptor

	callbacks    callbackQueue
	refresher    refresher
	transactor   transactor
	alarm        wire.Alarm
	lastTopic    atomic.Pointer[topic] // caches the most recently used topic
	budget       wire.Budget
	progressedAt atomic.Int64          // the latest topic.progressedAt of all topics
	fenced       atomic.Pointer[error] // the error that fenced the producer; nil if it is not fenced

	// pending counts the unresolved batches and waiting messages by the parity of their flush epoch. Flush starts a
	// new epoch and waits until the count of the previous one is 0.
	flushEpoch  atomic.Uint32
	flushActive atomic.Bool // a Flush is in progress, so batches do not linger
	pending     [2]atomic.Int64
	bursty      atomic.Bool // the last Flush found more than one buffered message

	flushing    chan struct{} // capacity 1: a semaphore that serializes Flush
	idle        chan struct{} // capacity 1: signaled when a count in pending reaches 0
	closing     chan struct{} // closed when Close begins
	roomWaiters atomic.Int32  // goroutines that wait for room in the buffer

	spareWaiters wire.Spares[*waiter]
	spareBatches wire.Spares[*batch] // shared by idle pipelines, so that memory scales with load, not with partitions

	topicsMu sync.RWMutex
	topics   map[string]*topic // guarded by topicsMu

	// guarded by mu
	mu            sync.Mutex
	room          chan struct{}    // closed and replaced when buffer space is released
	unreported    UndeliveredError // failures without a callback since the last Flush
	lost          error            // the first loss of acknowledged messages since the last Flush, without OnLostSuffix
	failedAtClose UndeliveredError // messages that Close aborted
	closed        bool
	closeDone     chan struct{} // closed when Close has finished
	closeErr      error         // the result of Close

	created time.Time     // orders the claims to a name; see creationTime
	claim   atomic.Uint64 // see nameClaim; 0 until it is first needed

	wg sync.WaitGroup
}

// NewProducer returns a producer. It sends nothing: topics are opened on first use, and created if the
// broker allows it.
func (c *Client) NewProducer(opts ...ProducerOption) (*Producer, error) {
	cfg, err := newProducerConfig(opts)
	if err != nil {
		return nil, err
	}
	p := &Producer{
		c: c, cfg: cfg, start: time.Now(), created: creationTime(), sendInterceptors: c.intercept.sends,
		budget:   wire.Budget{MaxRecords: cfg.maxRecords, MaxBytes: cfg.maxBytes},
		eager:    min(cfg.batchBytes, eagerBytes),
		flushing: make(chan struct{}, 1), idle: make(chan struct{}, 1),
		closing: make(chan struct{}), closeDone: make(chan struct{}), room: make(chan struct{}),
		topics: make(map[string]*topic),
	}
	p.alarm.Start()
	p.callbacks.start()
	if err := c.register(p); err != nil {
		return nil, err
	}
	p.wg.Add(2)
	go p.runCallbacks()
	go p.runTimers()
	return p, nil
}

// Async copies a message into the producer's buffer and returns. If done is not nil, it is called exactly
// once with the outcome. If the buffer is full, Async waits up to DeliveryTimeout unless FailWhenFull is
// set.
//
// If Async returns an error, the message was not accepted and done is not called. Errors: ErrClosed,
// ErrBufferFull, TooLarge, BadName, UnknownPartition, BadRequest (lane, Delay, DeliverAt, TTL), Fenced.
func (p *Producer) Async(m Message, done func(Ack, error)) error {
	return p.publish(context.Background(), p.cfg.timeout, &m, entry{fn: done})
}

// AsyncContext is Async with a context. Interceptors see the context, and it limits the wait for room in the buffer.
// It has no effect once the message is accepted.
func (p *Producer) AsyncContext(ctx context.Context, m Message, done func(Ack, error)) error {
	return p.publish(ctx, p.cfg.timeout, &m, entry{fn: done})
}

// Send publishes a copy of a message and waits until it is acknowledged. If ctx ends first, an unsent
// message is withdrawn, and the *DeliveryError reports whether it had been sent.
//
// Errors: those of Async; the broker's error; *DeliveryError.
func (p *Producer) Send(ctx context.Context, m Message) (Ack, error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	w := p.getWaiter()
	if err := p.publish(ctx, 0, &m, entry{w: w}); err != nil {
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return Ack{}, err
	}
	return p.await(ctx, w, m.Topic, max(m.Partition.n, 1)-1)
}

// now returns the producer's monotonic clock in ns. It is never 0, because 0 means "never".
func (p *Producer) now() int64 { return 1 + int64(time.Since(p.start)) }

// getWaiter returns a spare waiter or a new one.
func (p *Producer) getWaiter() *waiter {
	if w := p.spareWaiters.Take(); w != nil {
		return w
	}
	return &waiter{result: make(chan outcome, 1)}
}

// await waits for the outcome of w's message. If ctx ends first, it withdraws the message unless that was sent.
func (p *Producer) await(ctx context.Context, w *waiter, topic string, partition uint32) (Ack, error) {
	select {
	case o := <-w.result:
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return o.ack, o.err
	case <-ctx.Done():
	}
	t, err := p.topic(topic)
	sent := err != nil || !t.withdraw(w)
	select {
	case o := <-w.result: // the outcome arrived concurrently
		return o.ack, o.err
	default:
	}
	// A batch in flight may still refer to w, so w is not reused.
	failed := &DeliveryError{Topic: topic, Partition: partition, Sent: sent, Reason: ctx.Err()}
	if w.pausedBy != nil {
		failed.Partition, failed.Last = w.partition, w.pausedBy
	}
	return Ack{}, failed
}

// AsyncBatch publishes a whole batch to one partition, with no work per record. If done is not nil, it is
// called exactly once, with the offset of the first record.
//
// The producer takes the records without copying them, and leaves b empty and ready to refill. If
// AsyncBatch returns an error, b is unchanged.
//
// Errors: those of Async; BadRequest for an empty batch. If a message exceeds the topic's size limit or violates its
// schema, the broker refuses the whole batch.
func (p *Producer) AsyncBatch(topic string, partition uint32, b *Batch, done func(Ack, error)) error {
	return p.publishBatch(context.Background(), p.cfg.timeout, topic, partition, b, entry{fn: done})
}

// SendBatch is AsyncBatch that waits for the acknowledgement, which has the offset of the first record.
//
// Errors: those of AsyncBatch, which leave b unchanged; those of Send. A batch that is withdrawn because
// ctx ended is not restored to b.
func (p *Producer) SendBatch(ctx context.Context, topic string, partition uint32, b *Batch) (Ack, error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	w := p.getWaiter()
	if err := p.publishBatch(ctx, 0, topic, partition, b, entry{w: w}); err != nil {
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return Ack{}, err
	}
	return p.await(ctx, w, topic, partition)
}

// publishBatch validates a batch, reserves buffer space and queues the batch. It waits for room as publish does.
func (p *Producer) publishBatch(ctx context.Context, limit time.Duration, topic string, partition uint32, b *Batch, e entry) error {
	n := b.Len()
	if n == 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "empty batch"}
	}
	if partition >= protocol.MaxPartitions {
		return badPartition(topic, partition)
	}
	t, err := p.topic(topic)
	if err != nil {
		return err
	}
	if why := p.fenced.Load(); why != nil {
		return *why
	}
	bytes := b.Size()
	if err := p.reserve(ctx, limit, n, bytes); err != nil {
		return err
	}
	for t != nil {
		if err = t.addBatch(partition, b, e, bytes); err == nil {
			return nil
		}
		t, err = p.successor(t, err)
	}
	p.release(n, bytes)
	return err
}

// publish validates a message, reserves buffer space and routes the message to a pipeline. It waits for room until ctx
// ends, and at most for limit unless that is 0.
func (p *Producer) publish(ctx context.Context, limit time.Duration, m *Message, e entry) error {
	if len(p.sendInterceptors) > 0 {
		if err := interceptSend(ctx, p.sendInterceptors, m); err != nil {
			return err
		}
	}
	t, err := p.topic(m.Topic)
	if err != nil {
		return err
	}
	if err := m.check(); err != nil {
		return err
	}
	size := m.size()
	if size > protocol.MaxMessageBytes {
		return tooLarge(size, protocol.MaxMessageBytes)
	}
	var a attributes
	if !m.plain() {
		if err := p.checkID(m); err != nil {
			return err
		}
		if a, err = m.attributes(p.c.now()); err != nil {
			return err
		}
	}
	if why := p.fenced.Load(); why != nil {
		return *why
	}
	bytes := size + recordOverhead
	if err := p.reserve(ctx, limit, 1, bytes); err != nil {
		return err
	}
	for t != nil {
		if err = t.add(m, a, e, bytes); err == nil {
			return nil
		}
		t, err = p.successor(t, err)
	}
	p.release(1, bytes)
	return err
}

// successor returns the topic to try after t refused a message with err. If t was retired, that is a new topic with
// the same name. Otherwise it returns nil and err.
func (p *Producer) successor(t *topic, err error) (*topic, error) {
	if !t.retired.Load() {
		return nil, err
	}
	return p.topic(t.name)
}

// topic returns the producer's state for a topic, and creates it on first use.
func (p *Producer) topic(name string) (*topic, error) {
	if t := p.lastTopic.Load(); t != nil && t.name == name && !t.retired.Load() {
		return t, nil
	}
	p.topicsMu.RLock()
	t := p.topics[name]
	p.topicsMu.RUnlock()
	if t != nil {
		p.lastTopic.Store(t)
		return t, nil
	}
	if err := protocol.ValidClientTopic(name); err != nil {
		return nil, err
	}
	p.topicsMu.Lock()
	defer p.topicsMu.Unlock()
	if p.isClosing() {
		return nil, ErrClosed
	}
	if t = p.topics[name]; t == nil {
		t = &topic{p: p, name: name}
		p.topics[name] = t
		p.alarm.At(p.now() + int64(wire.LookEvery))
	}
	return t, nil
}

func (p *Producer) allTopics() []*topic { return p.appendTopics(nil) }

func (p *Producer) appendTopics(list []*topic) []*topic {
	p.topicsMu.RLock()
	defer p.topicsMu.RUnlock()
	for _, t := range p.topics {
		list = append(list, t)
	}
	return list
}

func (p *Producer) isClosing() bool {
	select {
	case <-p.closing:
		return true
	default:
		return false
	}
}

// Buffered returns the number and total size of the messages whose outcome is pending.
func (p *Producer) Buffered() (records, bytes int) { return p.budget.Held() }

// Flush sends buffered messages immediately, and waits until all earlier messages have an outcome and
// their callbacks have returned.
//
// Errors: the context's error; an *UndeliveredError for messages without a callback that failed since the
// last Flush; protocol.LostSuffix as OnLostSuffix describes.
func (p *Producer) Flush(ctx context.Context) error {
	records, _ := p.budget.Held()
	p.bursty.Store(records > 1)
	if err := p.drain(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	unreported := p.unreported
	p.unreported = UndeliveredError{}
	return p.withLoss(wire.UndeliveredOrNil(&unreported))
}

// drain waits until all messages that were accepted before the call are resolved.
func (p *Producer) drain(ctx context.Context) error {
	select {
	case p.flushing <- struct{}{}:
		defer func() { <-p.flushing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	defer wire.Signal(p.idle) // abort may be waiting for the same signal
	p.flushActive.Store(true)
	defer p.flushActive.Store(false)
	// First wait for the previous epoch, which has messages left if an earlier Flush was cancelled. Then end the
	// current epoch and wait for it.
	for _, next := range []bool{false, true} {
		if next {
			p.flushEpoch.Add(1)
		}
		old := (p.flushEpoch.Load() + 1) & 1
		if p.pending[old].Load() != 0 {
			p.flushPipelines()
		}
		for p.pending[old].Load() != 0 {
			select {
			case <-p.idle:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return nil
}

// flushPipelines makes every pipeline send its queued messages.
func (p *Producer) flushPipelines() {
	var few [4]*topic
	for _, t := range p.appendTopics(few[:0]) {
		if pipelines := t.pipelines.Load(); pipelines != nil {
			for _, l := range *pipelines {
				if l != nil {
					l.flush()
				}
			}
		}
	}
}

// Close stops accepting messages, sends the buffered ones and waits for their outcomes. If ctx ends first,
// the rest are reported as not sent or of unknown outcome. Every callback has returned when Close does.
// The producer's handles in the broker are released.
//
// It returns an *UndeliveredError for messages that were still pending, or that failed earlier without a
// callback. Later calls return the same result.
func (p *Producer) Close(ctx context.Context) error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		<-p.closeDone
		return p.closeErr
	}
	p.closed = true
	p.mu.Unlock()
	p.topicsMu.Lock()
	close(p.closing)
	p.topicsMu.Unlock()
	topics := p.allTopics()
	for _, t := range topics {
		t.stopAccepting()
	}
	if err := p.drain(ctx); err != nil {
		reason := ErrClosed
		if cause := context.Cause(ctx); cause != nil {
			reason = fmt.Errorf("%w: %w", ErrClosed, cause)
		}
		p.abort(topics, reason)
	}
	p.callbacks.stop()
	p.alarm.Stop()
	p.wg.Wait()
	for _, t := range topics {
		t.abort()
		for _, l := range t.allPipelines() {
			l.detach()
		}
	}
	p.c.unregister(p)
	p.mu.Lock()
	wire.MergeUndelivered(&p.failedAtClose, &p.unreported)
	p.closeErr = p.withLoss(wire.UndeliveredOrNil(&p.failedAtClose))
	p.mu.Unlock()
	close(p.closeDone)
	return p.closeErr
}

// abort fails all unresolved messages with reason, and waits for their callbacks.
func (p *Producer) abort(topics []*topic, reason error) {
	for _, t := range topics {
		t.abort()
		for _, l := range t.allPipelines() {
			l.abort(reason)
		}
		t.reject(func(w *waitingMessage) error {
			return &DeliveryError{Topic: t.name, Partition: w.partition(), Reason: reason, Last: p.c.link.Trouble()}
		})
	}
	for p.pending[0].Load()+p.pending[1].Load() != 0 { // running callbacks, and messages that are being routed
		<-p.idle
	}
	wire.Signal(p.idle) // a Flush may be waiting for the same signal
}

// reserve takes buffer space for n records with a total of bytes. It waits for room as publish does.
func (p *Producer) reserve(ctx context.Context, limit time.Duration, n, bytes int) error {
	if n > p.cfg.maxRecords {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "records of a batch", Actual: uint64(n), Limit: uint64(p.cfg.maxRecords), Setting: "MaxBuffered"}
	}
	if p.budget.Take(n, bytes) {
		return nil
	}
	if p.isClosing() {
		return ErrClosed
	}
	if p.cfg.failWhenFull {
		return ErrBufferFull
	}
	if limit == 0 {
		return p.awaitRoom(ctx, n, bytes)
	}
	for left := limit; left > 0; left = p.timeoutLeft(p.progressedAt.Load()) {
		wait, cancel := context.WithTimeoutCause(ctx, left, ErrBufferFull)
		err := p.awaitRoom(wait, n, bytes)
		cancel()
		if !errors.Is(err, ErrBufferFull) {
			return err
		}
	}
	return ErrBufferFull
}

func (p *Producer) awaitRoom(ctx context.Context, n, bytes int) error {
	p.roomWaiters.Add(1)
	defer p.roomWaiters.Add(-1)
	for {
		p.mu.Lock()
		room := p.room
		p.mu.Unlock()
		if p.budget.Take(n, bytes) {
			return nil
		}
		select {
		case <-room:
		case <-p.closing:
			return ErrClosed
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), ErrBufferFull) {
				return ErrBufferFull
			}
			return ctx.Err()
		}
	}
}

// release returns the buffer space that reserve took, and wakes the goroutines that wait for room.
func (p *Producer) release(n, bytes int) {
	p.budget.Give(n, bytes)
	if p.roomWaiters.Load() == 0 {
		return
	}
	p.mu.Lock()
	close(p.room)
	p.room = make(chan struct{})
	p.mu.Unlock()
}

// deferredRelease accumulates the buffer space and pending counts that a pipeline frees while it holds its lock. They
// are returned to the producer after unlocking.
type deferredRelease struct {
	records, bytes int
	pending        [2]int64 // resolved batches, by the parity of their flush epoch
}

func (d *deferredRelease) add(records, bytes int, epoch uint32) {
	d.records += records
	d.bytes += bytes
	d.pending[epoch]++
}

// applyRelease returns the buffer space and pending counts of d to the producer.
func (p *Producer) applyRelease(d *deferredRelease) {
	if d.records > 0 {
		p.release(d.records, d.bytes)
	}
	for e, n := range d.pending {
		if n > 0 && p.pending[e].Add(-n) == 0 {
			wire.Signal(p.idle)
		}
	}
}

// addPending counts a batch or waiting message that Flush must wait for.
func (p *Producer) addPending(epoch uint32) { p.pending[epoch].Add(1) }

// donePending undoes addPending.
func (p *Producer) donePending(epoch uint32) {
	if p.pending[epoch].Add(-1) == 0 {
		wire.Signal(p.idle)
	}
}
