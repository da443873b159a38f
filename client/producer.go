package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A producer has a pipeline for each partition that it uses. The pipeline collects messages in batches, and sends
// consecutive batches together as a run. A batch is resolved once it has its outcome, stored or failed.

// Producer publishes messages. It is safe for concurrent use.
//
// A producer is idempotent: it sends unacknowledged batches again until DeliveryTimeout, and the broker stores each
// once. The messages of a partition are stored and acknowledged in the order in which they were passed in, also across
// reconnects and errors.
//
// Callbacks run one at a time on a goroutine of the producer. They may use the producer but must not wait for it: Flush
// and Close would deadlock, and so would Send if the buffer is full. See docs/reference/go.md for their order.
type Producer struct {
	// immutable
	c                *Client
	cfg              producerConfig
	start            time.Time
	eager            int // queued bytes from which a pipeline sends although runs are in flight
	sendInterceptors []SendInterceptor
	allowsShortcut   bool // joinOpenBatch may be used, because no function of the application sees each message

	callbacks    callbackQueue
	refresher    refresher
	transactor   transactor
	alarm        wire.Alarm
	lastTopic    atomic.Pointer[topic] // caches the most recently used topic
	budget       wire.Budget
	progressedAt atomic.Int64          // when a run was last stored, or the latest topic.progressedAt
	fenced       atomic.Pointer[error] // the error that fenced the producer; nil if it is not fenced

	flushing    chan struct{} // capacity 1: a semaphore that serializes Flush
	idle        chan struct{} // capacity 1: signaled when a count in pending reaches 0
	closing     chan struct{} // closed when Close begins
	roomWaiters atomic.Int32  // goroutines that wait for room in the buffer

	spareWaiters wire.Spares[*waiter]

	topicsMu sync.RWMutex
	topics   map[string]*topic // guarded by topicsMu

	// mu guards the fields below, and all pipelines and senders. It is acquired after topicsMu and topic.mu. Code that
	// may have added to due releases it with unlock.
	mu      sync.Mutex
	due     effects
	growth  bufferGrowth
	senders []*sender // one for each connection that a pipeline uses

	smallRunsUntil int64 // guarded by mu: no run grows before this time; see growthPause

	transaction *Transaction // guarded by mu: the latest of a TransactionalProducer, whose sender this is; otherwise nil

	// guarded by mu: pending counts the unresolved batches and waiting messages by their flush epoch. Flush changes to
	// the other epoch and waits until the count of the previous one is 0.
	pending     [2]int
	flushEpoch  uint32      // 0 or 1
	flushActive bool        // a Flush is in progress, so batches do not linger
	bursty      bool        // the last Flush found more than one buffered message
	unflushed   []*pipeline // the pipelines that got a batch since the last Flush

	// guarded by mu: reused memory
	headers      protocol.Headers
	smallBatches batchPool
	bulkBatches  batchPool
	lastBulk     int64 // when a batch was last taken from bulkBatches
	spareRuns    wire.Stack[*produceRun]

	// guarded by mu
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
	if cfg.transactionTimeout != 0 {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "TransactionTimeout is an option of NewTransactionalProducer"}
	}
	return c.newProducer(cfg)
}

// newProducer starts a producer's goroutines and registers it with the client, so that Client.Close closes it.
func (c *Client) newProducer(cfg producerConfig) (*Producer, error) {
	p := &Producer{
		c: c, cfg: cfg, start: time.Now(), created: creationTime(), sendInterceptors: c.intercept.sends,
		budget:   wire.Budget{MaxRecords: cfg.maxRecords},
		eager:    min(cfg.batchBytes, eagerBytes),
		flushing: make(chan struct{}, 1), idle: make(chan struct{}, 1),
		closing: make(chan struct{}), closeDone: make(chan struct{}), room: make(chan struct{}),
		topics: make(map[string]*topic),
	}
	p.allowsShortcut = len(p.sendInterceptors) == 0 && cfg.keyHash == nil
	p.budget.MaxBytes.Store(int64(cfg.maxBytes))
	p.alarm.Start()
	p.callbacks.wake = make(chan struct{}, 1)
	if err := c.register(p); err != nil {
		return nil, err
	}
	p.wg.Add(2)
	go p.runCallbacks()
	go p.runTimers()
	return p, nil
}

// Async copies a message into the producer's buffer and returns. If done is not nil, it is called exactly
// once with the outcome. If the buffer is full, Async waits for room until the producer has made no
// progress for DeliveryTimeout, unless FailWhenFull is set.
//
// If Async returns an error, the message was not accepted and done is not called. Errors: ErrClosed,
// ErrBufferFull, TooLarge, BadName, UnknownPartition, BadRequest (lane, Delay, DeliverAt, TTL), Fenced.
func (p *Producer) Async(m Message, done func(Ack, error)) error {
	if p.joinOpenBatch(&m, done) {
		return nil
	}
	return p.async(context.Background(), &m, done)
}

// AsyncContext is Async with a context. Interceptors see the context, and it limits the wait for room in the buffer.
// It has no effect once the message is accepted.
func (p *Producer) AsyncContext(ctx context.Context, m Message, done func(Ack, error)) error {
	if !handles(ctx, m.Topic) && p.joinOpenBatch(&m, done) {
		return nil
	}
	return p.async(ctx, &m, done)
}

// async implements Async and AsyncContext for a message that cannot take their shortcut.
func (p *Producer) async(ctx context.Context, m *Message, done func(Ack, error)) error {
	waiting, err := p.interceptSend(ctx, m)
	if err == nil {
		err = p.publish(ctx, p.cfg.timeout, m, waiting.before(done))
	}
	if err != nil {
		waiting.report(Ack{}, err)
	}
	return err
}

// Send publishes a copy of a message and waits until it is acknowledged. If ctx ends first, an unsent
// message is withdrawn, and the *DeliveryError reports whether it had been sent.
//
// Errors: those of Async; the broker's error; *DeliveryError.
func (p *Producer) Send(ctx context.Context, m Message) (ack Ack, err error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	waiting, err := p.interceptSend(ctx, &m)
	if err == nil {
		ack, err = p.send(ctx, &m)
	}
	waiting.report(ack, err) // not deferred, because a panic would look like a success
	return ack, err
}

// send is Send after the interceptors.
func (p *Producer) send(ctx context.Context, m *Message) (Ack, error) {
	w := p.getWaiter()
	if err := p.publish(ctx, 0, m, entry{w: w}); err != nil {
		p.spareWaiters.Keep(w, maxSpareWaiters)
		return Ack{}, err
	}
	return p.await(ctx, w, m.Topic, m.Partition.orZero())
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
	failed := &DeliveryError{Topic: topic, Partition: partition, Sent: sent, Reason: ctx.Err()}
	if w.pausedBy != nil { // the message was waiting out a refusal, which is the real cause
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
// Errors: those of Async; BadRequest for an empty batch.
func (p *Producer) AsyncBatch(topic string, partition uint32, b *Batch, done func(Ack, error)) error {
	ctx := context.Background()
	waiting, err := p.interceptBatch(ctx, topic, b)
	if err == nil {
		err = p.publishBatch(ctx, p.cfg.timeout, topic, partition, b, waiting.before(done))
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
func (p *Producer) SendBatch(ctx context.Context, topic string, partition uint32, b *Batch) (ack Ack, err error) {
	if err := ctx.Err(); err != nil {
		return Ack{}, err
	}
	waiting, err := p.interceptBatch(ctx, topic, b)
	if err == nil {
		ack, err = p.sendBatch(ctx, topic, partition, b)
	}
	waiting.report(ack, err)
	return ack, err
}

// sendBatch is SendBatch after the interceptors.
func (p *Producer) sendBatch(ctx context.Context, topic string, partition uint32, b *Batch) (Ack, error) {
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
	size := m.size()
	if size > protocol.MaxMessageBytes {
		return tooLargeForAnyTopic(size)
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

// successor handles a race with retire: a publish may look up a topic just before the producer forgets that topic as
// unused. If t refused the message for that reason, successor returns a new topic of the same name to try. Otherwise it
// returns nil and err.
func (p *Producer) successor(t *topic, err error) (*topic, error) {
	if !t.retired.Load() {
		return nil, err
	}
	return p.topic(t.name)
}

// topic returns the producer's state for a topic, and creates it on first use.
func (p *Producer) topic(name string) (*topic, error) {
	// Most publishes repeat the last topic, which needs no lock.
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
		p.alarm.At(p.now() + int64(wire.PollInterval)) // starts the polls for new partitions and settings
	}
	return t, nil
}

func (p *Producer) allTopics() []*topic {
	p.topicsMu.RLock()
	defer p.topicsMu.RUnlock()
	return slices.Collect(maps.Values(p.topics))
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
func (p *Producer) Buffered() (records, bytes int) {
	p.mu.Lock() // Send gets its outcome under mu, before unlock releases its buffer space
	defer p.mu.Unlock()
	return p.budget.Held()
}

// Flush sends buffered messages immediately, and waits until all earlier messages have an outcome and
// their callbacks have returned.
//
// Errors: the context's error; an *UndeliveredError for messages without a callback that failed since the
// last Flush; protocol.LostSuffix as OnLostSuffix describes.
func (p *Producer) Flush(ctx context.Context) error {
	if err := p.drain(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	unreported := p.unreported
	p.unreported = UndeliveredError{}
	return p.withLoss(wire.UndeliveredOrNil(&unreported))
}

// drain waits until all messages that were accepted before the call are resolved. Messages that are accepted meanwhile
// must not prolong the wait, so drain switches to the other flush epoch and waits only for the previous one.
func (p *Producer) drain(ctx context.Context) error {
	select {
	case p.flushing <- struct{}{}:
		defer func() { <-p.flushing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	defer concurrent.Wake(p.idle) // abort may be waiting for the same signal
	p.mu.Lock()
	defer p.mu.Unlock()
	records, _ := p.budget.Held()
	p.flushActive, p.bursty = true, records > 1
	defer func() { p.flushActive = false }()
	if err := p.drainEpoch(ctx, p.flushEpoch^1); err != nil { // it has messages left if an earlier Flush was cancelled
		return err
	}
	p.flushEpoch ^= 1
	return p.drainEpoch(ctx, p.flushEpoch^1)
}

// drainEpoch sends what is queued, and waits until all messages of a flush epoch have their outcome. The two epochs
// separate the messages before a Flush from those after it; see drain. The caller holds mu, which is released during
// the wait.
func (p *Producer) drainEpoch(ctx context.Context, epoch uint32) (err error) {
	if p.pending[epoch] == 0 {
		return nil
	}
	by := p.flushQueued()
	for p.pending[epoch] != 0 && err == nil {
		p.unlock(by)
		select {
		case <-p.idle:
		case <-ctx.Done():
			err = ctx.Err()
		}
		p.mu.Lock()
	}
	return err
}

// flushQueued puts all queued batches into the next request of their connections, without waiting for Linger or an ACK.
// It returns which goroutine should write: the caller, which is faster, if the data fits into the socket's buffer, and
// otherwise the connection's writer. The caller holds mu.
func (p *Producer) flushQueued() writer {
	for _, s := range p.senders {
		if s.queued { // the connection's writer was woken, but the caller may be faster
			p.due.writes = append(p.due.writes, s)
		}
	}
	size := 0
	for _, l := range p.unflushed {
		size += l.queued + runOverhead
		l.unflushed, l.flushed = false, !l.empty()
		if l.flushed && !l.inReadyList {
			l.advance()
		}
	}
	clear(p.unflushed)
	p.unflushed = p.unflushed[:0]
	if size > wire.InlineSize { // the caller would write only a part
		return byWriter
	}
	return byCaller
}

// Close stops accepting messages, sends the buffered ones and waits for their outcomes. If ctx ends first, the rest are
// reported as not sent or of unknown outcome. Every callback has returned when Close does.
//
// It returns an *UndeliveredError for messages that were still pending, or that failed earlier without a
// callback. Later calls return the same result.
func (p *Producer) Close(ctx context.Context) error { return p.close(ctx, ctx) }

// close implements Close. ctx limits the wait for the outcomes of buffered messages, and announcing limits the wait in
// announceClose.
func (p *Producer) close(ctx, announcing context.Context) error {
	p.mu.Lock()
	if p.closed { // a later call waits for the first, and returns its result
		p.mu.Unlock()
		<-p.closeDone
		return p.closeErr
	}
	p.closed = true
	p.mu.Unlock()
	p.topicsMu.Lock() // so that no topic is added after the list below is taken
	close(p.closing)
	p.topicsMu.Unlock()
	// Stop accepting messages, and wait for the outcomes of those that are buffered.
	topics := p.allTopics()
	for _, t := range topics {
		t.stopAccepting()
	}
	if err := p.drain(ctx); err != nil { // time is up: fail what has no outcome yet
		reason := ErrClosed
		if cause := context.Cause(ctx); cause != nil {
			reason = fmt.Errorf("%w: %w", ErrClosed, cause)
		}
		p.abort(topics, reason)
	}
	// Stop the goroutines, tell the brokers, and detach from the connections.
	p.stopCallbacks()
	p.alarm.Stop()
	p.wg.Wait()
	announceClose(announcing, topics)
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
			return &DeliveryError{Topic: t.name, Partition: w.partition(), Reason: reason, Last: p.c.link.LastError()}
		})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.pending != [2]int{} { // running callbacks, and messages that are being routed
		p.mu.Unlock()
		<-p.idle
		p.mu.Lock()
	}
	concurrent.Wake(p.idle) // a Flush may be waiting for the same signal
}

// reserve takes space in the producer's buffer for n records with a total of bytes. If the buffer is full, it fails at
// once with FailWhenFull. Otherwise it waits until ctx ends, and at most for limit unless that is 0.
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
		// A Send gets its outcome under mu, just before its buffer space is released. Try once more under mu, so that
		// its next message is not refused for that space.
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.budget.Take(n, bytes) {
			return nil
		}
		return ErrBufferFull
	}
	if limit == 0 {
		return p.awaitRoom(ctx, n, bytes)
	}
	// The timeout starts again whenever the producer makes progress, or with WaitOnBacklog the consumers do.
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

// awaitRoom blocks until it has taken buffer space for n records, the producer closes or ctx ends.
func (p *Producer) awaitRoom(ctx context.Context, n, bytes int) error {
	p.roomWaiters.Add(1)
	defer p.roomWaiters.Add(-1)
	for {
		p.mu.Lock()
		// Read the channel before trying the budget, so that a release between the two is not missed.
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
	p.announceRoom()
	p.mu.Unlock()
}

// announceRoom wakes the goroutines that wait for room. The caller holds mu.
func (p *Producer) announceRoom() {
	if p.roomWaiters.Load() > 0 {
		close(p.room)
		p.room = make(chan struct{})
	}
}

// addPending counts a batch or waiting message that Flush must wait for. The caller holds mu.
func (p *Producer) addPending(epoch uint32) { p.pending[epoch]++ }

// doneWaiting tells Flush that a message no longer waits for its topic's number of partitions. The message has either
// joined a batch, which is counted itself, or been withdrawn.
func (p *Producer) doneWaiting(epoch uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free(0, 0, epoch)
}
