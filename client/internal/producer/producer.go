// Package producer batches, numbers and sends the messages of package client.
//
// A producer has a pipeline for each partition that it uses. The pipeline collects messages in batches, and sends
// consecutive batches together as a run. A batch is resolved once it has its outcome, stored or failed.
//
//	Producer → topic → pipeline → sender → wire.Conn
//
// One request carries every partition that is ready, because a lock and a write for each would cost more than the
// messages. Each partition still has its own batches, because the broker refuses runs singly. No timer holds back a
// lone message.
//
// A producer asks for the topic's own durability by default. Otherwise it would have to know each topic's level, or pay
// for durable writes on topics that are meant to be fast.
package producer

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Producer is the state of a client.Producer. It is safe for concurrent use.
type Producer struct {
	// immutable
	set   *Set
	cfg   Config
	start time.Time
	eager int // queued bytes from which a pipeline sends although runs are in flight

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
	clientClosing bool             // Client.Close waits, and counts every failure in failedAtClose
	closed        bool
	closeDone     chan struct{} // closed when Close has finished
	closeErr      error         // the result of Close

	created time.Time     // orders the claims to a name; see creationTime
	claim   atomic.Uint64 // see nameClaim; 0 until it is first needed

	wg sync.WaitGroup
}

// New starts a producer, which the set closes at the latest.
func (s *Set) New(cfg Config) (*Producer, error) {
	p := &Producer{
		set: s, cfg: cfg, start: time.Now(), created: creationTime(),
		budget:   wire.Budget{MaxRecords: cfg.MaxRecords},
		eager:    min(cfg.BatchBytes, eagerBytes),
		flushing: make(chan struct{}, 1), idle: make(chan struct{}, 1),
		closing: make(chan struct{}), closeDone: make(chan struct{}), room: make(chan struct{}),
		topics: make(map[string]*topic),
	}
	p.budget.MaxBytes.Store(int64(cfg.MaxBytes))
	p.alarm.Start()
	p.callbacks.wake = make(chan struct{}, 1)
	if err := s.register(p); err != nil {
		return nil, err
	}
	p.wg.Add(2)
	go p.runCallbacks()
	go p.runTimers()
	return p, nil
}

// Config returns the producer's options, which the caller must not change.
func (p *Producer) Config() *Config { return &p.cfg }

// now returns the producer's monotonic clock in ns. It is never 0, because 0 means "never".
func (p *Producer) now() int64 { return 1 + int64(time.Since(p.start)) }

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
	if p.IsClosing() {
		return nil, wire.ErrClosed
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

// effects is the work that changes under Producer.mu have made necessary, but that must not run under the lock or would
// be wasteful to repeat. Code that holds mu adds to it, and unlock performs it once, however many partitions were
// involved.
type effects struct {
	records, bytes int       // buffer space to release
	writes         []*sender // their connections must write
	calls          []func()  // they may block, or acquire mu
}

// writer is the goroutine that writes a request.
type writer uint8

const (
	byWriter writer = iota // the connection's write goroutine
	byCaller               // the calling goroutine if the connection is idle, which saves a switch of threads
)

// later arranges for unlock to call f, after mu is released. The caller holds mu.
func (p *Producer) later(f func()) { p.due.calls = append(p.due.calls, f) }

// unlock releases mu and performs the collected effects: it returns buffer space, starts writes and calls functions. by
// says which goroutine writes.
func (p *Producer) unlock(by writer) {
	due := &p.due
	if due.records > 0 || due.bytes > 0 {
		p.budget.Give(due.records, due.bytes)
		due.records, due.bytes = 0, 0
		p.announceRoom()
	}
	if len(due.writes)+len(due.calls) == 0 {
		p.mu.Unlock()
		return
	}
	var few [8]*sender
	writes, calls := append(few[:0], due.writes...), due.calls
	clear(due.writes)
	due.writes, due.calls = due.writes[:0], nil
	p.mu.Unlock()
	for _, s := range writes {
		s.conn.Send(s, by == byCaller)
	}
	for _, f := range calls {
		f()
	}
}

// free accounts for a batch or waiting message that has its outcome. Its buffer space is returned at the next unlock.
// epoch is the flush epoch that it was counted in (see Producer.pending), and a Flush that waits for that epoch is
// woken when nothing is left. The caller holds mu.
func (p *Producer) free(records, bytes int, epoch uint32) {
	p.due.records += records
	p.due.bytes += bytes
	if p.pending[epoch]--; p.pending[epoch] == 0 {
		concurrent.Wake(p.idle)
	}
}
