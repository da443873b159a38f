package client

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	eagerBytes  = 64 << 10 // queued bytes from which a run is sent although others are in flight
	maxFrames   = 512      // frames per run
	spareBusy   = 16 << 20 // bytes of spare batches that a busy pipeline keeps
	idleAfter   = 1e9      // ns after which an idle pipeline trims its spare batches to spareIdle
	spareIdle   = 1 << 20  // bytes of spare batches that an idle pipeline keeps
	spareShared = 64 << 10 // capacity of the largest batch that is shared; other pipelines may have tiny messages
	batchCost   = 512      // bytes of a batch in addition to its frame
)

// pipeline sends the messages of one producer to one partition, in order.
//
//	open ─full→ queue ─Take→ inFlight ─ACK→ done
//	              ↑             │ refused
//	              └── failed ←──┘ requeued, oldest first, when nothing is in flight
//
// The connection's writer pulls runs with Take. Messages accumulate in the open batch while a write is in progress, or
// while runs are in flight and fewer than Producer.eager bytes are queued.
//
// pipeline implements wire.Line. Its methods are called by the application (Send, Async), the connection's reader
// (Acked, Refused, onOpen) and writer (Take, Written), the link (Rerouted, Lost) and the producer's timer (tick). mu
// is never held while blocking: a method changes the state under mu and ends with unlockAndAct, which starts the I/O
// that the new state requires. Times are ns of the producer's clock.
type pipeline struct {
	// immutable
	p         *Producer
	topic     *topic
	partition uint32

	leaderlessUntil atomic.Int64 // messages without a key avoid the partition until then; 0 = it has a leader

	mu sync.Mutex

	// guarded by mu: batches. From oldest to newest they are in failed, inFlight, queue and open.
	failed          []*batch // to be retried when nothing is in flight
	inFlight        wire.Fifo[*produceRun]
	queue           wire.Fifo[*batch]
	open            *batch          // the batch that is being filled, or nil
	queued          int             // bytes in queue and open
	done            []*batch        // resolved, and waiting for the callback goroutine
	doneSpare       []*batch        // swapped with done; the batches whose callbacks are running
	freed           deferredRelease // applied when mu is released
	callbacksQueued bool            // the pipeline is in the callbackQueue, or its callbacks are running
	claims          []chan<- claim  // Claim calls that wait for PRODUCER_INIT

	// guarded by mu: connection state
	conn           *wire.Conn     // nil = not connected
	handle         uint32         // from OPEN; 0 = none
	level          protocol.Level // the durability level requested for each run
	maxRunBytes    int            // the broker's limit
	opening        bool           // an OPEN is unanswered
	moving         bool           // the pipeline is changing connections, and sends no more runs on conn
	needsBarrier   bool           // runs of level none were written to conn; see sendBarrier
	barrierPending bool           // the request of sendBarrier is unanswered
	probe          bool           // send OPEN even if nothing is queued, to learn the number of partitions
	inReadyList    bool           // the connection will call Take
	lastUsed       int64          // when the last batch was created
	num            numbering
	loss           lossDetector

	// guarded by mu: flow control and errors
	backoff       wire.Backoff
	backlog       backlogWait
	paused        bool  // nothing is sent until resumeAt has passed and nothing is in flight
	resumeAt      int64 // the end of the backoff
	lingerExpired bool  // the oldest queued batch has waited for Linger
	flushed       bool  // a Flush waits for the queued batches, so they are sent although runs are in flight
	lastErr       error // the most recent refusal or connection error
	closed        bool  // new messages are refused; accepted ones are still delivered
	aborted       bool  // all messages were resolved by abort
	fenced        error // if not nil, the producer was fenced: nothing is accepted or sent

	maxRunRecords int // guarded by mu: the limit after a SCHEMA_VIOLATION; 0 = no limit

	// guarded by mu: reused memory
	headers       protocol.Headers
	spare         wire.Stack[*batch]
	spareBytes    int
	lastBatchSize int // bytes; the initial capacity of the next batch
	spareRuns     wire.Stack[*produceRun]
}

// add appends a validated message whose buffer space is reserved.
func (l *pipeline) add(m *Message, a attributes, e entry, bytes int) error {
	l.mu.Lock()
	if err := l.acceptErr(); err != nil {
		l.mu.Unlock()
		return err
	}
	return l.appendAndUnlock(m, a, e, bytes, l.p.flushEpoch.Load()&1)
}

// acceptErr returns why the pipeline refuses new messages, or nil. The caller holds mu.
func (l *pipeline) acceptErr() error {
	if l.closed {
		return ErrClosed
	}
	return l.fenced
}

// addWaiting appends a message that waited for its topic's metadata. The message was accepted earlier, so it is
// appended even if the pipeline has been closed since.
func (l *pipeline) addWaiting(w *waitingMessage) error {
	l.mu.Lock()
	if l.aborted || l.fenced != nil {
		err := l.fenced
		if l.aborted {
			err = ErrClosed
		}
		l.mu.Unlock()
		return err
	}
	if w.batch != nil {
		l.appendBatchAndUnlock(w.batch, nil, w.e, w.bytes, w.flushEpoch)
		return nil
	}
	if l.open != nil && l.open.flushEpoch != w.flushEpoch {
		l.closeBatch()
	}
	return l.appendAndUnlock(&w.m, w.a, w.e, w.bytes, w.flushEpoch)
}

// appendAndUnlock adds a message to the open batch and releases mu. epoch is the flush epoch for a new batch.
func (l *pipeline) appendAndUnlock(m *Message, a attributes, e entry, bytes int, epoch uint32) error {
	var err error
	l.headers = l.headers[:0]
	if a.ids {
		l.headers, err = appendHeadersWithID(l.headers, m)
	} else if len(m.Headers) > 0 {
		l.headers, err = appendHeaders(l.headers, m.Headers)
	}
	b := l.open
	if b != nil && (b.frame.Size()+bytes > l.p.cfg.batchBytes || b.attr != a || a.deliverAt != 0 && !l.p.cfg.shareTickets) {
		l.closeBatch()
		b = nil
	}
	fresh := b == nil
	if fresh {
		b = l.newBatch(epoch)
		b.attr, b.frame.Prelude = a, a.prelude()
		if to := l.p.cfg.redriveTo; to != 0 {
			b.frame.Prelude.RedriveTo(to)
		}
		if l.p.cfg.numbered {
			b.frame.Prelude.Flags |= protocol.FlagProducer
		}
		b.frame.Grow(max(l.lastBatchSize, bytes)) // one allocation instead of repeated doubling
		l.open = b
	}
	if err == nil {
		err = b.put(m, l.headers, e, bytes)
	}
	if err != nil { // unreachable after Message.check
		l.mu.Unlock()
		return err
	}
	l.queued += bytes
	if b.records >= l.p.cfg.batchRecords || b.frame.Size() >= l.p.cfg.batchBytes {
		l.closeBatch()
	} else if !fresh && (l.inReadyList || l.inFlight.Len() > 0 && l.queued < l.p.eager) {
		l.mu.Unlock() // the pending Take or the next ACK sends the batch
		return nil
	}
	// A bursty producer is likely to add more messages and Flush. Writing this one inline would cost them a second
	// round trip.
	l.unlockAndActWith(e.w != nil || !l.p.bursty.Load())
	return nil
}

// addBatch queues the frame of from, and gives from an empty buffer in exchange. sealed is the result of preseal, and
// may be nil. e gets one outcome for all records.
func (l *pipeline) addBatch(from *Batch, sealed protocol.Frame, e entry, bytes int) error {
	l.mu.Lock()
	if err := l.acceptErr(); err != nil {
		l.mu.Unlock()
		return err
	}
	l.appendBatchAndUnlock(from, sealed, e, bytes, l.p.flushEpoch.Load()&1)
	return nil
}

// appendBatchAndUnlock does the work of addBatch, and releases mu.
func (l *pipeline) appendBatchAndUnlock(from *Batch, sealed protocol.Frame, e entry, bytes int, epoch uint32) {
	l.closeBatch()
	b := l.newBatch(epoch)
	b.frame, from.frame = from.frame, b.frame
	b.sealed, b.records, b.bytes = sealed, b.frame.Len(), bytes
	b.setRecipient(e)
	b.userBuilt = true
	b.presealed = sealed != nil && l.p.cfg.numbered
	l.enqueue(b)
	l.queued += bytes
	from.frame.Reset()
	l.unlockAndAct()
}

// setRecipient makes e receive one outcome for all records of b.
func (b *batch) setRecipient(e entry) {
	b.batchFn, b.hasCallback = e.fn, e.fn != nil
	if e.w != nil {
		b.entries, b.oneWaiter = b.entrySlot.Append(b.entries, e), true
	}
}

// newBatch returns an empty batch, counts it in a flush epoch and sets its timers. The caller holds mu.
func (l *pipeline) newBatch(epoch uint32) *batch {
	b := l.emptyBatch()
	b.created = l.p.now()
	b.flushEpoch, l.lastUsed = epoch, b.created
	l.p.addPending(epoch)
	l.p.alarm.At(b.created + int64(l.p.cfg.timeout))
	if l.p.cfg.linger > 0 {
		l.p.alarm.At(b.created + int64(l.p.cfg.linger))
	}
	return b
}

// closeBatch moves the open batch to the queue. The caller holds mu.
func (l *pipeline) closeBatch() {
	if l.open == nil {
		return
	}
	l.topic.advanceSticky(l.partition)
	l.lastBatchSize = l.open.frame.Size()
	if l.open.records == 0 {
		l.freed.add(0, 0, l.open.flushEpoch)
		l.recycle(l.open)
	} else {
		l.enqueue(l.open)
	}
	l.open = nil
}

// empty reports whether no message is in the queue or the open batch. The caller holds mu.
func (l *pipeline) empty() bool {
	return l.queue.Len() == 0 && (l.open == nil || l.open.records == 0)
}

// idle reports whether the pipeline has no open, queued, in-flight or failed batch. The caller holds mu.
func (l *pipeline) idle() bool {
	return l.open == nil && l.queue.Len() == 0 && l.inFlight.Len() == 0 && len(l.failed) == 0
}

// sendable reports whether a run should be sent now. The caller holds mu.
func (l *pipeline) sendable() bool {
	inFlight := l.inFlight.Len()
	switch {
	case l.handle == 0 || l.paused || l.moving || l.empty() || inFlight >= l.window() || l.num.enabled && !l.num.initialized || l.waitsForIDs():
		return false
	case l.maxRunRecords > 0 && inFlight > 0:
		return false
	case l.queued >= l.p.eager || l.flushed:
		return true
	case inFlight > 0:
		return false
	}
	return l.p.cfg.linger == 0 || l.lingerExpired || l.p.flushActive.Load()
}

// action is the I/O that a pipeline starts after it releases mu.
type action uint8

const (
	actionNone    action = iota
	actionOpen           // send OPEN
	actionInit           // send PRODUCER_INIT
	actionSend           // join the connection's ready list
	actionBarrier        // call sendBarrier
)

// nextAction returns the action that the state requires and its connection, and marks the action as started. The
// caller holds mu, and performs the action after releasing it.
func (l *pipeline) nextAction() (*wire.Conn, action) {
	if l.moving && l.move() {
		return l.conn, actionBarrier
	}
	switch {
	case l.conn == nil || l.moving:
		return nil, actionNone
	case l.handle != 0 && l.num.enabled && !l.num.initialized:
		if l.num.initPending || l.paused || l.empty() && len(l.claims) == 0 || l.inFlight.Len() > 0 {
			return nil, actionNone
		}
		l.num.initPending = true
		return l.conn, actionInit
	case l.handle != 0:
		if l.inReadyList || !l.sendable() {
			return nil, actionNone
		}
		l.inReadyList = true
		return l.conn, actionSend
	case l.opening || l.paused || l.empty() && !l.probe && len(l.claims) == 0:
		return nil, actionNone
	case l.inFlight.Len() > 0: // ACKs are ordered only within a handle, so wait for those of the old one
		return nil, actionNone
	}
	l.opening = true
	return l.conn, actionOpen
}

// unlockAndAct releases mu. It then returns freed buffer space, performs the next action and schedules callbacks.
func (l *pipeline) unlockAndAct() { l.unlockAndActWith(true) }

// unlockAndActWith is unlockAndAct. The calling goroutine may write to the socket itself only if inline is true.
func (l *pipeline) unlockAndActWith(inline bool) {
	if l.paused && l.inFlight.Len() == 0 {
		l.p.alarm.At(l.resumeAt)
	}
	l.shareSpare()
	if l.spareBytes > spareIdle && l.idle() {
		l.p.alarm.At(l.p.now() + idleAfter)
	}
	c, next := l.nextAction()
	handle, known := l.handle, l.num.epoch
	now := inline && l.level != protocol.LevelNone // without ACKs a stalled peer goes unnoticed, and the write could block the caller
	notify := len(l.done) > 0 && !l.callbacksQueued
	l.callbacksQueued = l.callbacksQueued || notify
	freed := l.freed
	l.freed = deferredRelease{}
	l.mu.Unlock()
	l.p.applyRelease(&freed)
	switch next {
	case actionOpen:
		l.sendOpen(c)
	case actionInit:
		l.sendInit(c, handle, known)
	case actionBarrier:
		l.sendBarrier(c)
	case actionSend:
		c.Enqueue(l, now)
	}
	if notify {
		l.p.callbacks.push(l)
	}
}

// Take implements wire.Line. The pipeline stays in the ready list while it has more to send.
func (l *pipeline) Take(c *wire.Conn, draining bool) (*wire.Run, bool) {
	l.mu.Lock()
	if l.conn != c {
		l.mu.Unlock()
		return nil, false
	}
	l.inReadyList = false
	if draining || !l.sendable() {
		l.mu.Unlock()
		return nil, false
	}
	r := l.spareRuns.Pop()
	if r == nil {
		r = new(produceRun)
	}
	r.Line, r.Handle, r.Level = l, l.handle, l.level
	if l.p.cfg.redriveTo != 0 {
		r.Flags = protocol.RunRedrive
	}
	l.num.runOrdinal++
	for l.fits(r) && l.limitRun(r) {
		if l.queue.Len() == 0 {
			l.closeBatch()
		}
		b := l.queue.Pop()
		l.queued -= b.bytes
		l.assignSequence(b)
		r.batches = r.batchSlot.Append(r.batches, b)
		r.Size += b.size()
		r.Records += b.records
	}
	r.Scheduled = r.scheduled()
	if r.IDs = r.batches[0].attr.ids; r.IDs && c.Hello.Features&protocol.FeatureIDs == 0 {
		r.Level = protocol.LevelWritten // the broker refuses the run, and level none would hide that
	}
	l.needsBarrier = l.needsBarrier || r.Level == protocol.LevelNone
	l.inFlight.Push(r)
	if l.empty() {
		l.lingerExpired, l.flushed = false, false
	}
	more := l.sendable()
	l.inReadyList = more
	l.mu.Unlock()
	r.Size = 0 // it was an upper bound; Add sums the actual sizes
	compress := l.topic.compress.Load() && c.Hello.Features&protocol.FeatureCompress != 0
	for _, b := range r.batches {
		b.seal() // outside mu: hashing takes as long as a hundred messages
		if compress {
			r.Add(r.compress(b.sealed))
		} else {
			r.Add(b.sealed)
		}
	}
	return &r.Run, more
}

// fits reports whether the next batch may be added to r. The caller holds mu.
func (l *pipeline) fits(r *produceRun) bool {
	b := l.open
	if l.queue.Len() > 0 {
		b = l.queue.All()[0]
	}
	if b == nil || b.records == 0 {
		return false
	}
	if len(r.batches) == 0 {
		return true
	}
	limit := l.p.cfg.batchBytes
	if b.attr.ids { // a run with IDs is in flight alone, so it may fill the whole window
		limit *= l.window()
	}
	return len(r.batches) < maxFrames && r.Size+b.size() <= min(limit, l.maxRunBytes) && b.attr.ids == r.batches[0].attr.ids &&
		!b.isolated && !r.batches[0].isolated && (b.attr.deliverAt != 0) == r.scheduled() && l.sameRun(r.batches[0], b)
}

// Written implements wire.Line.
func (l *pipeline) Written(written *wire.Run) {
	written.Parts = append(written.Parts[:0], wire.Part{Base: NoOffset, Frames: len(written.Frames), Records: written.Records})
	l.Acked(written)
}

// Acked implements wire.Line.
func (l *pipeline) Acked(answered *wire.Run) {
	l.mu.Lock()
	r := l.popInFlight(answered)
	l.backoff.Reset()
	l.noteBacklog(nil)
	l.checkAcked(r)
	l.widenRuns()
	if r.IDs {
		l.resolveIDs(r)
		l.finishRunAndUnlock(r)
		return
	}
	if b := r.batches[len(r.batches)-1]; b.numbered {
		l.num.acked, l.num.lastUnknown = b.firstSeq+uint32(b.records), false
	}
	batches := r.batches
	for _, part := range r.Parts {
		for _, b := range batches[:part.Frames] {
			records := uint64(b.records) // resolve may recycle b
			l.resolve(b, part, nil)
			switch {
			case part.Ticket:
				part.Base++
			case part.Base != NoOffset:
				part.Base += records
			}
		}
		batches = batches[part.Frames:]
	}
	l.finishRunAndUnlock(r)
}

// popInFlight removes and returns the oldest run in flight, which must be the answered one. The caller holds mu.
func (l *pipeline) popInFlight(answered *wire.Run) *produceRun {
	if l.inFlight.Len() == 0 {
		panic("client: received a response while nothing is in flight")
	}
	r := l.inFlight.Pop()
	if &r.Run != answered {
		panic("client: received a response for a run that is not the oldest in flight")
	}
	return r
}

// finishRunAndUnlock recycles a run from popInFlight, requeues the failed batches if it was the last in flight, and
// calls unlockAndAct.
func (l *pipeline) finishRunAndUnlock(r *produceRun) {
	r.reset()
	l.spareRuns.Push(r)
	if l.inFlight.Len() == 0 && (len(l.failed) > 0 || l.num.gap || l.num.needsEpoch || l.paused) {
		l.requeue()
	}
	l.unlockAndAct()
}

// resolve completes b, which is stored at the start of at or has failed with err. Waiting Sends get their outcome
// immediately. If b has callbacks or failures to count, it goes to the callback goroutine; otherwise it is recycled.
// The caller holds mu.
func (l *pipeline) resolve(b *batch, at wire.Part, err error) {
	if b.abandoned {
		l.recycle(b)
		return
	}
	b.base, b.level, b.duplicate, b.err = at.Base, at.Level, at.Duplicate, err
	if at.Ticket {
		b.base, b.ticket, b.cancelled = 0, at.Base, at.Cancelled
	}
	recipients := 0
	for i := range b.entries {
		if w := b.entries[i].w; w != nil {
			w.result <- outcome{b.ack(l, i), err}
			b.entries[i].w = nil
			recipients++
		} else if b.entries[i].fn != nil {
			recipients++
		}
	}
	if b.oneWaiter && recipients > 0 {
		recipients = b.records
	}
	if err != nil && b.batchFn == nil {
		b.unreported = b.records - recipients
	}
	if b.hasCallback || b.unreported > 0 || b.aborted {
		l.done = append(l.done, b)
		return
	}
	l.freed.add(b.records, b.bytes, b.flushEpoch)
	l.recycle(b)
}

// ack returns the Ack of record i.
func (b *batch) ack(l *pipeline, i int) Ack {
	a := Ack{Topic: l.topic.name, Partition: l.partition, Level: b.level}
	switch {
	case b.err != nil:
		return a
	case b.ticket != 0:
		a.Ticket = b.ticket
	case b.base == NoOffset:
		a.Offset = NoOffset
	default:
		a.Offset = b.base + uint64(i)
	}
	a.Duplicate, a.Cancelled = b.duplicate, b.cancelled
	return a
}

// Refused implements wire.Line.
func (l *pipeline) Refused(answered *wire.Run, cause error) {
	l.mu.Lock()
	r := l.popInFlight(answered)
	if r.IDs {
		cause = l.refusedIDs(cause)
	}
	e := protocol.AsError(cause)
	l.checkRefused(r, e)
	l.noteBacklog(cause)
	if l.handleSchemaViolation(r, e, cause) {
		l.finishRunAndUnlock(r)
		return
	}
	follows := e.Code == protocol.OutOfSequence && (len(l.failed) > 0 || l.num.gap) // caused by the refusal of an earlier run
	if !follows {
		l.lastErr = cause
	}
	if (e.Code == protocol.UnknownHandle || e.Code == protocol.UnknownTopic) && r.Handle == l.handle {
		l.dropHandle() // the topic was deleted, and may have been created again
	}
	retry := l.shouldRetry(r, e, cause)
	if mayBeStored(e.Code) {
		for _, b := range r.batches {
			b.maybeStored = b.maybeStored || b.numbered || b.attr.ids
		}
	}
	if retry {
		l.retryRun(r)
	} else {
		l.failRun(r, fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause))
	}
	if retry && !follows {
		l.pause()
	} else if l.num.enabled && !r.IDs { // the broker will also refuse the later runs in flight
		l.paused = true
	}
	l.finishRunAndUnlock(r)
	switch {
	case e.Code == protocol.Fenced:
		l.p.fence(fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause))
	case retry && !follows:
		l.p.c.reportRefusal(l.topic.name, l.partition, cause)
	}
}

// shouldRetry reports whether to retry a refused run, and marks its batches for the retry. The caller holds mu.
func (l *pipeline) shouldRetry(r *produceRun, e *protocol.Error, cause error) bool {
	retry := wire.Retriable(cause) && !l.p.cfg.noRetry
	switch e.Code {
	case protocol.BadChecksum:
		for _, b := range r.batches {
			retry = retry && !b.checksumRetried
			b.checksumRetried = true
		}
	case protocol.UnknownTopic: // the handle's topic was deleted; OPEN shows whether it was created again
		retry = !l.p.cfg.noRetry
		for _, b := range r.batches {
			retry = retry && !b.topicRetried
			b.topicRetried = true
		}
	case protocol.Throttled:
		retry = retry && !(l.p.cfg.failOnBacklog && IsBacklogFull(cause))
	case protocol.OutOfSequence:
		retry = r.batches[0].numbered && !l.outOfSequence(r, e)
	case protocol.TooLarge, protocol.BadFrame, protocol.BadRequest:
		if len(r.batches) > 1 {
			retry = true // retry each batch in its own run to find the bad one
			for _, b := range r.batches {
				b.isolated = true
			}
		}
	}
	return retry
}

// failRun fails the batches of a run that will not be retried. The caller holds mu.
func (l *pipeline) failRun(r *produceRun, err error) {
	for _, b := range r.batches {
		l.num.gap = l.num.gap || b.numbered
		l.num.lastUnknown = l.num.lastUnknown || b.numbered && b.maybeStored
		l.resolve(b, wire.Part{}, l.refusalError(b, err))
	}
}

// refusalError returns the error for a batch that the broker refused with err. The outcome is unknown if an earlier
// attempt may have stored the batch. The caller holds mu.
func (l *pipeline) refusalError(b *batch, err error) error {
	if !b.maybeStored {
		return err
	}
	return &DeliveryError{Topic: l.topic.name, Partition: l.partition, Sent: true, Reason: err}
}

// retryRun moves the batches of a run to failed. An abandoned batch is dropped, unless it is numbered and may be
// stored: later batches may be stored too, and the broker accepts their numbers only in sequence. The caller holds mu.
func (l *pipeline) retryRun(r *produceRun) {
	for _, b := range r.batches {
		if b.abandoned && !(b.numbered && b.maybeStored) {
			l.num.gap = l.num.gap || b.numbered
			l.recycle(b)
		} else {
			l.failed = append(l.failed, b)
		}
	}
}

// pause stops sending for the next backoff interval. The caller holds mu.
func (l *pipeline) pause() {
	l.paused = true
	l.resumeAt = l.p.now() + int64(l.backoff.Next())
}
