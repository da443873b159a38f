package producer

import (
	"cmp"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

// topic is a producer's state for one topic: its pipelines and its number of partitions.
//
// The producer learns that number from the first response to OPEN, and cannot choose a partition before. Until then,
// messages without an explicit partition wait here. So do all later messages, which must not overtake them.
type topic struct {
	// immutable
	p    *Producer
	name string

	// atomic, set by setRules and setMetadata; 0 = not known yet
	partitions atomic.Uint32 // set after the waiting messages are routed; new ones then go straight to a pipeline
	known      atomic.Uint32 // the same number, but set before the waiting messages are routed
	maxMessage atomic.Uint32 // bytes

	compress        atomic.Uint32 // wire.TopicRules.Compress, as of the last OPEN
	hasBacklogLimit atomic.Bool
	growsBuffer     atomic.Bool   // see bufferGrowth
	keyHash         atomic.Uint32 // a protocol.KeyHash, as of the last OPEN

	// atomic
	sticky    atomic.Uint32               // the current partition for messages without a key
	pipelines atomic.Pointer[[]*pipeline] // by partition, nil = not used yet; replaced under mu

	progressedAt atomic.Int64 // when the backlog last changed while a partition was full, by the producer's clock
	measuring    atomic.Bool  // a request for the backlog is in flight
	backlog      uint64       // its last result; owned by the goroutine that set measuring

	retired atomic.Bool // removed from Producer.topics; see retire

	pacer pacer // guarded by Producer.mu

	// guarded by mu
	mu      sync.Mutex
	waiting []waitingMessage
	routing bool // a call of setMetadata is moving the waiting messages to pipelines
	closed  bool // new messages are refused
	aborted bool // no more pipelines are created
}

// waitingMessage is a message whose partition cannot be chosen yet, or a message or batch that must not overtake one.
type waitingMessage struct {
	m          Message // a copy; for a batch, only Partition is set
	batch      *Batch  // the records of AsyncBatch or SendBatch; nil for a single message
	a          attributes
	e          entry
	bytes      int
	created    int64
	flushEpoch uint32
}

func (w *waitingMessage) records() int {
	if w.batch != nil {
		return w.batch.Len()
	}
	return 1
}

// partition returns the explicit partition, or 0 if there is none.
func (w *waitingMessage) partition() uint32 { return w.m.Partition.orZero() }

// pipeline returns the pipeline of partition n, and creates it on first use. It returns nil instead of creating one
// after the topic was aborted.
func (t *topic) pipeline(n uint32) *pipeline {
	if l := t.existingPipeline(n); l != nil {
		return l
	}
	return t.addPipeline(n)
}

// existingPipeline returns the pipeline of partition n, or nil if it has not been used.
func (t *topic) existingPipeline(n uint32) *pipeline {
	if pipelines := t.pipelines.Load(); pipelines != nil && n < uint32(len(*pipelines)) {
		return (*pipelines)[n]
	}
	return nil
}

// addPipeline creates the pipeline of partition n, unless a concurrent call has done so or the topic was aborted. It
// replaces the slice with a copy, because publishes read the slice without a lock.
func (t *topic) addPipeline(n uint32) *pipeline {
	t.mu.Lock()
	var pipelines []*pipeline
	if old := t.pipelines.Load(); old != nil {
		pipelines = append(pipelines, *old...)
	}
	for uint32(len(pipelines)) <= n {
		pipelines = append(pipelines, nil)
	}
	l := pipelines[n]
	if l != nil || t.aborted {
		t.mu.Unlock()
		return l
	}
	l = &pipeline{p: t.p, topic: t, partition: n, backoff: t.p.set.Peer.NewBackoff(), closed: t.closed}
	pipelines[n] = l
	t.pipelines.Store(&pipelines)
	t.mu.Unlock()
	if why := t.p.fenced.Load(); why != nil { // Producer.fence may have listed the pipelines before l was added
		l.fence(*why)
	}
	t.p.set.Link.Add(l)
	return l
}

// allPipelines returns the pipelines that have been created.
func (t *topic) allPipelines() (pipelines []*pipeline) {
	if p := t.pipelines.Load(); p != nil {
		for _, l := range *p {
			if l != nil {
				pipelines = append(pipelines, l)
			}
		}
	}
	return pipelines
}

// choose returns the partition for m, out of n: the explicit one, else by key, else by ID, else the sticky partition.
//
// For a message with an ID, choose records n in a, which is sent to the broker. That tells it to look for the ID in other
// partitions too after the topic has grown, and reveals a producer that has missed the growth.
func (t *topic) choose(m *Message, a *attributes, n uint32) uint32 {
	if m.Partition.n != 0 {
		return m.Partition.orZero()
	}
	if a.ids {
		a.routed = uint16(n)
	}
	if m.Key != nil {
		return t.p.cfg.partitionOf(protocol.KeyHash(t.keyHash.Load()), m.Key, n)
	}
	if a.ids {
		return protocol.PartitionOf([]byte(m.ID), n)
	}
	return t.sticky.Load() % n
}

// advanceSticky moves messages without a key to the next partition, if they currently go to the given one. They stick
// to one partition until its batch is closed, which makes larger batches than a change for every message.
func (t *topic) advanceSticky(partition uint32) {
	if n, sticky := t.known.Load(), t.sticky.Load(); n > 1 && sticky%n == partition { // a recreated topic may have fewer partitions
		t.sticky.CompareAndSwap(sticky, t.nextWithLeader((partition+1)%n, n))
	}
}

// add routes a validated message whose buffer space is reserved. While the number of partitions is unknown, the message
// waits. One that names its partition does not need the number, and waits only to stay behind earlier messages.
func (t *topic) add(m *Message, a attributes, e entry, bytes int) error {
	n := t.partitions.Load()
	if n == 0 && (m.Partition.n == 0 || t.hasWaiting()) {
		if waits, err := t.wait(waitingMessage{m: m.clone(), a: a, e: e, bytes: bytes}); waits || err != nil {
			return err
		}
		n = t.partitions.Load()
	}
	l := t.pipeline(t.choose(m, &a, n))
	if l == nil {
		return wire.ErrClosed
	}
	return l.add(m, a, e, bytes)
}

// addBatch is add for a whole batch. It empties b unless it returns an error.
func (t *topic) addBatch(partition uint32, b *Batch, e entry, bytes int) error {
	if t.partitions.Load() == 0 && t.hasWaiting() { // stay behind the messages that wait for the number of partitions
		waits, err := t.wait(waitingMessage{m: Message{Partition: Partition(partition)}, batch: &Batch{frame: b.frame}, e: e, bytes: bytes})
		if waits {
			b.frame = protocol.Batch{}
		}
		if waits || err != nil {
			return err
		}
	}
	l := t.pipeline(partition)
	if l == nil {
		return wire.ErrClosed
	}
	return l.addBatch(b, l.preseal(&b.frame), e, bytes)
}

// hasWaiting reports whether an accepted message has not reached its pipeline yet.
func (t *topic) hasWaiting() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.waiting) > 0 || t.routing
}

// wait holds a message back until the topic's number of partitions is known, and reports whether it did. The first such
// message opens partition 0 to learn the number. Flush and DeliveryTimeout apply to the message meanwhile. If the
// number has become known, the caller routes the message itself.
func (t *topic) wait(w waitingMessage) (bool, error) {
	w.created = t.p.now()
	t.mu.Lock()
	if t.partitions.Load() != 0 {
		t.mu.Unlock()
		return false, nil
	}
	if t.closed {
		t.mu.Unlock()
		return false, wire.ErrClosed
	}
	t.p.mu.Lock()
	w.flushEpoch = t.p.flushEpoch
	t.p.addPending(w.flushEpoch)
	t.p.mu.Unlock()
	t.waiting = append(t.waiting, w)
	first := len(t.waiting) == 1
	t.mu.Unlock()
	t.p.alarm.At(w.created + int64(t.p.cfg.Timeout))
	if first {
		t.probe(0)
	}
	return true, nil
}

// probe opens a partition, because any response to OPEN has the number of partitions.
func (t *topic) probe(partition uint32) {
	if l := t.pipeline(partition); l != nil {
		l.p.mu.Lock()
		l.probe = true
		l.unlockAndAct()
	}
}

// setRules stores the topic's settings from a response to OPEN. Call it before setMetadata, which routes messages by
// these settings, and before the opened handle is used.
func (t *topic) setRules(r wire.TopicRules, maxMessage uint32) {
	t.maxMessage.Store(maxMessage) // before compress, because the broker checks only the compressed size
	t.compress.Store(r.Compress)
	t.growsBuffer.Store(r.Compress&protocol.OpenedLZ4 != 0 && !r.MaxBacklog)
	t.hasBacklogLimit.Store(r.MaxBacklog)
	t.keyHash.Store(uint32(r.KeyHash))
}

// setMetadata stores the number of partitions from a response to OPEN. The first time, it moves the messages that
// waited for that number to their pipelines, in order, before new messages may go there directly. With Routing, several
// connections call it concurrently.
func (t *topic) setMetadata(reply *protocol.OpenReply) {
	t.known.Store(reply.Partitions)
	if t.partitions.Load() != 0 {
		t.partitions.Store(reply.Partitions)
		return
	}
	if sticky := t.sticky.Load(); t.leaderless(sticky) {
		t.sticky.CompareAndSwap(sticky, t.nextWithLeader(sticky%reply.Partitions, reply.Partitions))
	}
	t.mu.Lock()
	other := t.routing // a concurrent call is routing; joining it would reorder the messages
	t.routing = true
	t.mu.Unlock()
	for !other { // partitions is set only when no message waits, so that new ones cannot overtake
		t.mu.Lock()
		list := t.waiting
		t.waiting = nil
		if len(list) == 0 {
			t.partitions.Store(reply.Partitions)
			t.routing = false
			t.mu.Unlock()
			return
		}
		t.mu.Unlock()
		for i := range list {
			t.routeWaiting(&list[i], reply)
		}
	}
}

// routeWaiting moves a message that waited for the number of partitions to its pipeline. Async has already accepted the
// message, so an error goes to the message's callback or waiter.
func (t *topic) routeWaiting(w *waitingMessage, reply *protocol.OpenReply) {
	n := t.choose(&w.m, &w.a, reply.Partitions)
	l := t.pipeline(n)
	err := error(nil)
	switch {
	case l == nil: // the topic was aborted; the error is delivered through an existing pipeline
		l = t.pipeline(0)
		err = t.p.set.Errors.Delivery(Failure{Topic: t.name, Partition: n, Reason: wire.ErrClosed})
	case !t.p.cfg.Oversized && reply.MaxMessage != 0 && w.m.Size() > int(reply.MaxMessage):
		err = TooLarge(w.m.Size(), reply.MaxMessage)
	default:
		if err = l.addWaiting(w); errors.Is(err, wire.ErrClosed) {
			err = t.p.set.Errors.Delivery(Failure{Topic: t.name, Partition: n, Reason: wire.ErrClosed})
		}
	}
	if err != nil {
		l.reject(w, err)
		return
	}
	t.p.doneWaiting(w.flushEpoch)
}

// failWaiting fails all waiting messages with err.
func (t *topic) failWaiting(err error) {
	t.reject(func(*waitingMessage) error { return err })
}

// tick fails the messages whose DeliveryTimeout has expired while they waited for the topic's number of partitions. It
// returns the next deadline, or 0 if there is none.
func (t *topic) tick(now int64) (next int64) {
	due, last := now-int64(t.p.cfg.Timeout), t.lastError()
	t.reject(func(w *waitingMessage) error {
		if w.created <= due {
			return t.p.set.Errors.Delivery(Failure{Topic: t.name, Partition: w.partition(), Reason: ErrDeadline, Last: last})
		}
		next = sooner(next, w.created+int64(t.p.cfg.Timeout))
		return nil
	})
	return next
}

// lastError returns why the number of partitions is still unknown: there is no connection, or the probe was refused.
func (t *topic) lastError() error {
	err := t.p.set.Link.LastError()
	if l := t.existingPipeline(0); err == nil && l != nil {
		l.p.mu.Lock()
		defer l.p.mu.Unlock()
		return l.lastErr
	}
	return err
}

// reject calls verdict for each message that waits for the topic's number of partitions, and fails the message if
// verdict returns an error. The others keep waiting. Failures are reported through a pipeline, after the topic's lock
// is released.
func (t *topic) reject(verdict func(*waitingMessage) error) {
	type failure struct {
		w   waitingMessage
		err error
	}
	var failures []failure
	t.mu.Lock()
	kept := t.waiting[:0]
	for i := range t.waiting {
		if err := verdict(&t.waiting[i]); err != nil {
			failures = append(failures, failure{t.waiting[i], err})
		} else {
			kept = append(kept, t.waiting[i])
		}
	}
	clear(t.waiting[len(kept):])
	t.waiting = kept
	t.mu.Unlock()
	for i := range failures {
		f := &failures[i]
		if l := cmp.Or(t.pipeline(f.w.partition()), t.pipeline(0)); l != nil { // probe created pipeline 0
			l.reject(&f.w, f.err)
		}
	}
}

// withdraw takes back the message of a Send whose context has ended. It reports false if that is too late, because the
// message has been sent.
func (t *topic) withdraw(w *waiter) bool {
	t.mu.Lock()
	for i := range t.waiting {
		if t.waiting[i].e.w == w {
			found := t.waiting[i]
			t.waiting = append(t.waiting[:i], t.waiting[i+1:]...)
			t.mu.Unlock()
			t.p.release(found.records(), found.bytes)
			t.p.doneWaiting(found.flushEpoch)
			return true
		}
	}
	t.mu.Unlock()
	for _, l := range t.allPipelines() {
		if l.withdraw(w) {
			return true
		}
	}
	return false
}

// abort prevents new pipelines, so that messages that are still being routed to one fail.
func (t *topic) abort() {
	t.mu.Lock()
	t.aborted = true
	t.mu.Unlock()
}

// stopAccepting makes the topic and its pipelines refuse new messages.
func (t *topic) stopAccepting() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	for _, l := range t.allPipelines() {
		l.stopAccepting()
	}
}
