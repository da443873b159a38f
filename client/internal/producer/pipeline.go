package producer

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

const (
	eagerBytes  = 64 << 10 // queued bytes from which a run is sent although others are in flight
	maxFrames   = 512      // frames per run, unless runs have grown
	runOverhead = 128      // bytes that a run of one frame adds to its records, rounded up
)

// pipeline sends the messages of one producer to one partition, in order.
//
//	open ─full→ queue ─Take→ inFlight ─ACK→ done
//	              ↑             │ refused
//	              └── failed ←──┘ requeued, oldest first, when nothing is in flight
//
// The sender takes one run for each request. Messages accumulate in the open batch while a write is in progress, or
// while runs are in flight and fewer bytes than sendThreshold are queued. If ACKs are slow, the topic's pacer ends that wait
// early. If the window holds messages back, runSizer lets runs grow.
//
// pipeline implements wire.Source. Its methods are called by the application (Send, Async), the connection's reader
// (answered, onOpen) and writer (takeRun), the link (Rerouted, Lost) and the producer's timer (tick). All pipelines
// share Producer.mu, which is never held while blocking: a method changes the state under mu and ends with advance,
// which schedules the I/O that the new state requires. Times are ns of the producer's clock.
type pipeline struct {
	// immutable
	p         *Producer
	topic     *topic
	partition uint32

	// guarded by mu: connection state
	connState
	sender      *sender        // that of conn
	conn        *wire.Conn     // nil = not connected
	level       protocol.Level // the durability level requested for each run
	moving      bool           // the pipeline is changing connections, and sends no more runs on conn
	probe       bool           // send OPEN even if nothing is queued, to learn the number of partitions
	inReadyList bool           // it is in sender.ready

	// guarded by mu: flow control
	paused        bool  // nothing is sent until resumeAt has passed and nothing is in flight
	lingerExpired bool  // the oldest queued batch has waited for Linger
	unflushed     bool  // it is in Producer.unflushed
	flushed       bool  // a Flush waits for the queued batches, so they are sent although runs are in flight
	held          bool  // it is in pacer.held
	released      bool  // the pacer lets the next run leave although runs are in flight
	closed        bool  // new messages are refused; accepted ones are still delivered
	aborted       bool  // all messages were resolved by abort
	bulk          bool  // it has recently had a batch above bulkBatch
	fenced        error // if not nil, the producer was fenced: nothing is accepted or sent
	maxRunRecords int   // the limit after a SCHEMA_VIOLATION; 0 = no limit
	lastUsed      int64 // when the last batch was created
	lastBatchSize int   // bytes; the initial capacity of the next batch
	sizer         runSizer

	// guarded by mu: batches, from newest to oldest
	queued   int    // bytes in open and queue
	open     *batch // the batch that is being filled, or nil
	queue    wire.Fifo[*batch]
	inFlight wire.Fifo[*produceRun]
	failed   []*batch // to be retried when nothing is in flight

	// guarded by mu: numbering and errors
	num          numbering
	membership   membership
	loss         lossDetector
	backoff      wire.Backoff
	resumeAt     int64 // the end of the backoff
	lastErr      error // the most recent refusal or connection error
	lastResult   error // the answer to the most recent run, other than OUT_OF_SEQUENCE
	progressedAt int64 // when a run was last stored, of this pipeline or ahead of it on the link
	backlog      backlogWait
	maxRunBytes  int            // the broker's limit
	claims       []chan<- claim // Claim calls that wait for PRODUCER_INIT

	unansweredAttempt bool // guarded by mu: a run was once lost or had an unknown outcome, so it may still arrive

	usedByHandlers bool // guarded by mu: it has had a batch with batch.emitted

	leaderlessUntil atomic.Int64 // messages without a key avoid the partition until then; 0 = it has a leader
}

// connState is what a pipeline has opened or requested on its connection, and loses with it.
type connState struct {
	handle         uint32 // from OPEN; 0 = none
	opening        bool   // an OPEN is unanswered
	initPending    bool   // a PRODUCER_INIT is unanswered
	needsBarrier   bool   // runs of level none were written; see sendBarrier
	barrierPending bool   // the request of sendBarrier is unanswered
}

// add appends a validated message whose buffer space is reserved.
func (l *pipeline) add(m *Message, a attributes, e entry, bytes int) error {
	l.p.mu.Lock()
	if err := l.acceptErr(); err != nil {
		l.p.mu.Unlock()
		return err
	}
	if size := m.Size(); l.exceedsLimit(size) { // under mu, so that failOversized misses none
		err := TooLarge(size, uint32(l.messageLimit()))
		l.p.mu.Unlock()
		return err
	}
	return l.appendAndUnlock(m, a, e, bytes, l.p.flushEpoch)
}

// acceptErr returns why the pipeline refuses new messages, or nil. The caller holds mu.
func (l *pipeline) acceptErr() error {
	if l.closed {
		return wire.ErrClosed
	}
	return l.fenced
}

// addWaiting appends a message that waited for its topic's metadata. The message was accepted earlier, so it is
// appended even if the pipeline has been closed since.
func (l *pipeline) addWaiting(w *waitingMessage) error {
	l.p.mu.Lock()
	if l.aborted || l.fenced != nil {
		err := l.fenced
		if l.aborted {
			err = wire.ErrClosed
		}
		l.p.mu.Unlock()
		return err
	}
	if w.batch != nil {
		l.appendBatchAndUnlock(w.batch, nil, w.e, w.bytes, w.flushEpoch)
		return nil
	}
	if l.open != nil && l.open.flushEpoch != w.flushEpoch { // a batch must not mix messages from before and after a Flush
		l.closeBatch()
	}
	return l.appendAndUnlock(&w.m, w.a, w.e, w.bytes, w.flushEpoch)
}

// appendAndUnlock adds a message to the open batch, starting a new batch if necessary, and releases mu. It then starts
// a send, unless one is due anyway. e gets the outcome, bytes is the reserved buffer space, and epoch is the flush
// epoch for a new batch (see Producer.pending).
func (l *pipeline) appendAndUnlock(m *Message, a attributes, e entry, bytes int, epoch uint32) error {
	var err error
	l.p.headers = l.p.headers[:0]
	if a.ids {
		l.p.headers, err = appendHeadersWithID(l.p.headers, m)
	} else if len(m.Headers) > 0 {
		l.p.headers, err = AppendHeaders(l.p.headers, m.Headers)
	}
	b := l.open
	// Start a new batch if the open one is too full or has other attributes. A delayed batch gets one ticket, so each
	// delayed message needs its own batch unless the options let messages share a ticket.
	if b != nil && (b.frame.Size()+bytes > l.p.cfg.BatchBytes || b.attr != a || a.deliverAt != 0 && !l.p.cfg.ShareTickets) {
		l.closeBatch()
		b = nil
	}
	fresh := b == nil
	if fresh {
		size := max(l.lastBatchSize, bytes)
		b = l.newBatch(epoch, size)
		b.attr, b.frame.Prelude = a, a.prelude()
		l.p.cfg.RedriveTo.markFrame(&b.frame.Prelude)
		if l.p.cfg.Numbered() {
			b.frame.Prelude.Flags |= protocol.FlagProducer
		}
		b.frame.Grow(size) // one allocation instead of repeated doubling
		l.open = b
	}
	if err == nil {
		err = b.put(m, l.p.headers, e, bytes)
	}
	if err != nil { // unreachable after Message.check
		l.unlockAndAct()
		return err
	}
	l.noteEmitted(b, e)
	l.queued += bytes
	if b.records >= l.p.cfg.BatchRecords || b.frame.Size() >= l.p.cfg.BatchBytes {
		l.closeBatch()
	} else if !fresh && l.sendsLater(l.queued) {
		// The batch stays open, and something is already due to send it.
		l.p.mu.Unlock()
		return nil
	}
	l.advance()
	// For a burst of Async calls, leave the write to the connection's writer. More messages and a Flush are likely, and
	// writing now would need a second request.
	if e.w == nil && l.p.bursty {
		l.p.unlock(byWriter)
	} else {
		l.p.unlock(byCaller)
	}
	return nil
}

// sendsLater reports whether something is already due to send the open batch: the sender's next Take, the pacer, the
// next ACK or the timer of Linger. The goroutine that adds a message can then return without calling advance. queued is
// the number of bytes that wait, including that message. The caller holds mu.
func (l *pipeline) sendsLater(queued int) bool {
	switch {
	case l.inReadyList:
		return true
	case l.inFlight.Len() > 0:
		return queued < l.sendThreshold() || l.windowFull()
	}
	lingers := l.p.cfg.Linger > 0 && !l.lingerExpired && !l.flushed && !l.p.flushActive
	return lingers && l.handle != 0 && queued < l.sendThreshold()
}

// addBatch queues the frame of from, and gives from an empty buffer in exchange. sealed is the result of preseal, and
// may be nil. e gets one outcome for all records.
func (l *pipeline) addBatch(from *Batch, sealed protocol.Frame, e entry, bytes int) error {
	l.p.mu.Lock()
	if err := l.acceptErr(); err != nil {
		l.p.mu.Unlock()
		return err
	}
	l.appendBatchAndUnlock(from, sealed, e, bytes, l.p.flushEpoch)
	return nil
}

// appendBatchAndUnlock does the work of addBatch, and releases mu.
func (l *pipeline) appendBatchAndUnlock(from *Batch, sealed protocol.Frame, e entry, bytes int, epoch uint32) {
	l.closeBatch()
	b := l.newBatch(epoch, bytes)
	b.frame, from.frame = from.frame, b.frame
	b.sealed, b.records, b.bytes = sealed, b.frame.Len(), bytes
	b.setRecipient(e)
	l.noteEmitted(b, e)
	b.userBuilt = true
	b.presealed = sealed != nil && l.p.cfg.Numbered()
	l.enqueue(b)
	l.queued += bytes
	from.frame.Reset()
	l.unlockAndAct()
}

// setRecipient makes e receive one outcome for all records of b.
func (b *batch) setRecipient(e entry) {
	b.batchFn, b.hasCallback = e.fn, e.fn != nil
	b.onlyObserved = e.onlyObserved
	if e.w != nil {
		b.entries, b.oneWaiter = b.entrySlot.Append(b.entries, e), true
	}
}

// newBatch returns an empty batch for about size bytes. It counts the batch in a flush epoch, so that Flush waits for
// it, and sets the timers for DeliveryTimeout and Linger. A large size switches the pipeline to the spare batches with
// large buffers. The caller holds mu.
func (l *pipeline) newBatch(epoch uint32, size int) *batch {
	l.bulk = l.bulk || size > bulkBatch
	b := l.pool().get()
	b.created = l.p.now()
	b.flushEpoch, l.lastUsed = epoch, b.created
	l.p.addPending(epoch)
	l.markUnflushed()
	if l.bulk {
		l.p.lastBulk = b.created
	}
	l.p.alarm.At(b.created + int64(l.p.cfg.Timeout/checksPerTimeout))
	if l.p.cfg.Linger > 0 {
		l.p.alarm.At(b.created + int64(l.p.cfg.Linger))
	}
	return b
}

// closeBatch moves the open batch to the queue. Later messages start a new batch, and those without a key move on to
// the next partition. The caller holds mu.
func (l *pipeline) closeBatch() {
	if l.open == nil {
		return
	}
	l.topic.advanceSticky(l.partition)
	l.lastBatchSize = l.open.frame.Size()
	if l.open.records == 0 {
		l.p.free(0, 0, l.open.flushEpoch)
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

// nextBatch returns the batch that is sent next, which may be the open one, or nil. The caller holds mu.
func (l *pipeline) nextBatch() *batch {
	if l.queue.Len() > 0 {
		return l.queue.All()[0]
	}
	return l.open
}

// idle reports whether the pipeline has no open, queued, in-flight or failed batch. The caller holds mu.
func (l *pipeline) idle() bool {
	return l.open == nil && l.queue.Len() == 0 && l.inFlight.Len() == 0 && len(l.failed) == 0
}

// sendable reports whether a run should be sent now. The caller holds mu.
func (l *pipeline) sendable() bool {
	inFlight := l.inFlight.Len()
	switch {
	case l.handle == 0 || l.paused || l.moving: // the partition cannot be written to now
		return false
	case l.empty() || l.windowFull():
		return false
	case l.num.enabled && !l.num.initialized: // the producer's ID and epoch are not known yet
		return false
	case l.waitsForIDs():
		return false
	case l.maxRunRecords > 0 && inFlight > 0: // after a schema violation, runs are sent one at a time
		return false
	case l.awaitsTransaction():
		return false
	case l.queued >= l.sendThreshold() || l.flushed:
		return true
	case inFlight > 0 && !l.released: // let a small batch grow until the next ACK
		return false
	}
	return l.p.cfg.Linger == 0 || l.lingerExpired || l.p.flushActive
}

// advance schedules the pipeline's next step after any change of state. Before it can send runs, a pipeline needs a
// connection, a handle from OPEN, and a producer ID and epoch if it numbers its batches. advance requests the first of
// these that is missing; with all of them, it offers the next run to the sender. The I/O itself starts when mu is
// released. The caller holds mu.
func (l *pipeline) advance() {
	if l.paused && l.inFlight.Len() == 0 {
		l.p.alarm.At(l.resumeAt)
	}
	// A pipeline that moves to another connection may first have to confirm its unacknowledged runs on the old one.
	mustConfirm := l.moving && l.move()
	switch c := l.conn; {
	case mustConfirm:
		l.p.later(func() { l.sendBarrier(c) })
	case c == nil || l.moving: // wait for a connection, or for the last responses on the old one
	case l.handle != 0 && l.awaitsTransaction():
		l.requestAdd()
	case l.handle != 0 && l.num.enabled && !l.num.initialized:
		// The producer's ID and epoch are missing. Request them, unless that is under way, must wait, or is not needed
		// yet.
		if l.initPending || l.paused || l.empty() && len(l.claims) == 0 || l.inFlight.Len() > 0 {
			return
		}
		l.initPending = true
		handle, known := l.handle, l.num.epoch
		l.p.later(func() { l.sendInit(c, handle, known) })
	case l.handle != 0:
		if l.inReadyList {
			return
		}
		if l.sendable() {
			l.sender.add(l)
		} else {
			l.pace()
		}
	case l.opening || l.paused || l.empty() && !l.probe && len(l.claims) == 0: // OPEN is pending, delayed or not needed
	case l.inFlight.Len() > 0: // ACKs are ordered only within a handle, so wait for the old handle's ACKs
	default:
		l.opening = true
		l.p.later(func() { l.sendOpen(c) })
	}
}

// unlockAndAct ends a change of this pipeline alone: it releases mu, and starts the I/O that the state requires.
func (l *pipeline) unlockAndAct() {
	l.advance()
	l.p.unlock(byCaller)
}

// takeRun builds the next run for the connection: it takes as many queued batches as fit, gives them sequence numbers,
// sets the flags and compression, and counts the run as in flight. The run's Size is an upper bound until its frames
// are encoded. The caller holds mu; the pipeline must be sendable.
func (l *pipeline) takeRun(now int64) *produceRun {
	r := l.p.spareRuns.Pop()
	if r == nil {
		r = new(produceRun)
	}
	r.Source, r.Handle, r.Level = l, l.handle, l.level
	r.sentAt, l.released = now, false // the pacer's permission is for one run
	r.Flags |= l.p.cfg.RedriveTo.runFlags()
	if l.p.cfg.Converted {
		r.Flags |= rpc.RunConverted
	}
	if l.p.cfg.Transactional {
		r.Flags |= rpc.RunTransactional
	}
	l.num.runOrdinal++ // batches remember their run, so that a retry forms the same runs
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
		r.bytes += b.bytes
	}
	// Set the flags and limits that depend on the run's batches.
	r.large, r.alone = l.isLarge(r), l.inFlight.Len() == 0
	// Lets a handler publish to its own topic although that is full.
	if l.handlerWaitsFor(r) {
		r.Flags |= rpc.RunEmitted
	}
	r.Scheduled = r.scheduled()
	r.IDs = r.batches[0].attr.ids
	// A run of level none gets no ACK, so move must confirm it before changing connections.
	l.needsBarrier = l.needsBarrier || r.Level == protocol.LevelNone
	l.inFlight.Push(r)
	if l.empty() { // everything that Linger or a Flush waited for is on its way
		l.lingerExpired, l.flushed = false, false
	}
	r.codecs, r.maxMessage = l.topic.compress.Load(), l.messageLimit()
	if l.p.cfg.Oversized { // these messages fit the topic's limit only when compressed
		r.codecs = protocol.OpenedLZ4
	}
	return r
}

// fits reports whether the next queued batch may be added to the run r. The first batch always may. A later one must be
// of the same kind (delayed or not, with IDs or not), must not be one that is retried alone to find a bad message, and
// must stay within the limits of a run. The caller holds mu.
func (l *pipeline) fits(r *produceRun) bool {
	b := l.nextBatch()
	if b == nil || b.records == 0 {
		return false
	}
	if len(r.batches) == 0 {
		return true
	}
	// A partition below its share of max_backlog accepts a whole run, so BatchRecords must limit that too. A run that
	// is sent again stays as it was.
	if r.Records+b.records > l.p.cfg.BatchRecords && !b.numbered && l.topic.hasBacklogLimit.Load() {
		return false
	}
	first := r.batches[0]
	sameKind := b.attr.ids == first.attr.ids && (b.attr.deliverAt != 0) == r.scheduled()
	return sameKind && !b.isolated && !first.isolated && l.hasRoom(r, b) && l.sameRun(first, b)
}

// answered applies the broker's answer to the oldest run in flight. A stored run completes its messages, and its
// latency tunes pacing and the size of runs. A refused run is retried or failed. The caller holds mu.
func (l *pipeline) answered(result *wire.Run, now int64) {
	r := l.popInFlight(result)
	if r.Level == protocol.LevelNone { // no ACK comes, so the run counts as stored once it is written
		r.Parts = append(r.Parts, wire.Part{Base: NoOffset, Frames: len(r.Frames), Records: r.Records})
	}
	if r.Refused == nil {
		l.topic.pacer.observe(r.sentAt, now)
		l.resizeRuns(r, now)
		l.noteStored(r, now)
		l.acked(r)
	} else {
		l.refused(r, r.Refused)
	}
	l.p.recycleRun(r)
	// Retries wait for the last response, because only then is it known which batches the broker has.
	if l.inFlight.Len() == 0 && (len(l.failed) > 0 || l.num.gap || l.num.needsEpoch || l.paused) {
		l.requeue()
	}
	l.advance()
}

// acked resolves the batches of a stored run. The ACK describes the run in parts, each with the first offset or ticket
// of some consecutive batches. The caller holds mu.
func (l *pipeline) acked(r *produceRun) {
	l.backoff.Reset()
	l.noteBacklog(nil) // the partition is not full
	l.checkAcked(r)    // reports earlier messages that a change of leader may have lost
	l.widenRuns()      // relaxes the limit that a schema violation has set
	if r.IDs {
		l.resolveIDs(r)
		return
	}
	if b := r.batches[len(r.batches)-1]; b.numbered {
		l.num.acked = b.firstSeq + uint32(b.records)
		l.num.lastUnknown, l.num.gapMayClose = false, false // the broker's sequence number is known again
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

// resolve gives b its outcome: b is stored at the position at.Base, or has failed with err. Waiting Sends get their
// outcome immediately. If b has callbacks, or failures that Flush or Close must report, it goes to the callback
// goroutine; otherwise it is recycled. The caller holds mu.
func (l *pipeline) resolve(b *batch, at wire.Part, err error) {
	if b.abandoned { // its recipients already have an outcome
		l.recycle(b)
		return
	}
	if err != nil {
		l.p.failTransaction(err)
		b.aborted = b.aborted || l.p.clientClosing
	}
	b.base, b.level, b.err = at.Base, at.Level, err
	b.duplicate, b.storedIn = at.Duplicate, at.In(l.partition)
	// Only acknowledged batches count for bufferGrowth.
	b.growsBuffer = err == nil && at.Base != NoOffset && l.topic.growsBuffer.Load()
	if at.Ticket {
		b.base, b.ticket = 0, at.Base
	}
	// Send the outcome to each waiting Send, and count the messages that have a waiter or a callback.
	recipients := 0
	for i := range b.entries {
		if w := b.entries[i].w; w != nil {
			w.result <- outcome{b.ack(l, i), err}
			b.entries[i].w = nil
			recipients++
		} else if b.entries[i].fn != nil && !b.entries[i].onlyObserved {
			recipients++
		}
	}
	if b.oneWaiter && recipients > 0 { // SendBatch: one entry stands for all records
		recipients = b.records
	}
	if err != nil && (b.batchFn == nil || b.onlyObserved) {
		b.unreported = b.records - recipients // failures that nobody is told about go to the next Flush or Close
	}
	if b.hasCallback || b.unreported > 0 || b.aborted {
		l.queueCallbacks(b)
		return
	}
	if l.p.resizesBuffer(b) {
		l.p.noteReleased(b)
	}
	l.p.free(b.records, b.bytes, b.flushEpoch)
	l.recycle(b)
}

// ack returns the Ack of record i of a finished batch. It has no position if the batch failed, the batch's ticket if it
// is delayed, and NoOffset if it was sent with durability none.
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
	a.Duplicate = b.duplicate
	if b.duplicate {
		a.Partition = b.storedIn
	}
	return a
}

// refused retries or fails the batches of a run that the broker refused, whole or in part. The caller holds mu.
func (l *pipeline) refused(r *produceRun, cause error) {
	if r.IDs && errors.Is(cause, protocol.UnknownPartition) { // the topic has gained partitions; OPEN returns the new number
		l.dropHandle()
		l.probe = true
	}
	e := protocol.AsError(cause)
	l.checkRefused(r, e)
	l.noteBacklog(cause)
	l.shrinkAfterRefusal(r, e.Code)
	if l.handleSchemaViolation(r, e, cause) {
		return
	}
	// After one refusal, the broker refuses the later runs in flight as out of sequence. Those refusals say nothing new.
	followOn := e.Code == protocol.OutOfSequence && (len(l.failed) > 0 || l.num.gap)
	// lastErr explains the timeouts of other batches, which must not look like a fault in their own messages.
	if !followOn && !blamesMessages(e.Code) {
		l.lastErr = cause
	}
	if (e.Code == protocol.UnknownHandle || e.Code == protocol.UnknownTopic) && r.Handle == l.handle {
		l.dropHandle() // the topic was deleted, and may have been created again
	}
	// Retry or fail the run's batches.
	retry := l.shouldRetry(r, e, cause)
	if mayBeStored(e.Code) {
		l.unansweredAttempt = true // the run may still arrive, so the partition must not forget the producer at Close
		for _, b := range r.batches {
			b.maybeStored = b.maybeStored || b.numbered || b.attr.ids
		}
	}
	if retry {
		l.retryRun(r)
	} else {
		l.failRun(r, fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause))
	}
	// Back off before a retry. A numbered pipeline pauses in any case, because the broker will also refuse its later
	// runs in flight.
	if retry && !followOn {
		l.pause()
	} else if l.num.enabled && !r.IDs {
		l.paused = true
	}
	switch {
	case e.Code == protocol.Fenced && !retry:
		l.p.later(func() { l.p.fence(fmt.Errorf("client: produce to %s/%d: %w", l.topic.name, l.partition, cause)) })
	case retry && !followOn:
		l.p.later(func() { l.p.set.reportRefusal(l.topic.name, l.partition, cause) })
	}
}

// blamesMessages reports whether a refusal is about the contents of one batch, and not about the partition.
func blamesMessages(code protocol.Code) bool {
	return code == protocol.TooLarge || code == protocol.BadFrame || code == protocol.BadRequest || code == protocol.Quota
}

// shouldRetry decides whether to send a refused run again. Transient refusals are retried. A few others get a retry
// that can show whether the cause is permanent, or which batch is at fault, and the batches are marked so that this
// does not repeat forever. The caller holds mu.
func (l *pipeline) shouldRetry(r *produceRun, e *protocol.Error, cause error) bool {
	keepsOrder := r.batches[0].numbered || r.IDs
	if r.large && blamesMessages(e.Code) && keepsOrder && !l.p.cfg.NoRetry {
		// An enlarged run is sent again as runs of the usual size, some of which may be accepted.
		return true
	}
	retry := l.leftTransaction(e.Code) || wire.Retriable(cause) && !l.p.cfg.NoRetry
	switch e.Code {
	case protocol.BadChecksum: // the frame may have been damaged in transit, so try once more
		for _, b := range r.batches {
			retry = retry && !b.checksumRetried
			b.checksumRetried = true
		}
	case protocol.UnknownTopic: // the handle's topic was deleted; OPEN shows whether it was created again
		retry = !l.p.cfg.NoRetry
		for _, b := range r.batches {
			retry = retry && !b.topicRetried
			b.topicRetried = true
		}
	case protocol.Throttled:
		failsFast := l.p.cfg.FailOnBacklog && IsBacklogFull(cause)
		retry = retry && !failsFast && !l.p.cfg.gaveUpOn(l.topic.name, cause)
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

// failRun fails the batches of a run that will not be retried. A failed batch leaves a gap in the sequence numbers, and
// the broker accepts nothing after a gap. failRun records the gap, and whether an earlier attempt may still fill it, so
// that renumber can repair the sequence. The caller holds mu.
func (l *pipeline) failRun(r *produceRun, err error) {
	code := protocol.AsError(err).Code
	mayBeAcceptedLater := code == protocol.Quota || !blamesMessages(code)
	for _, b := range r.batches {
		l.num.gapMayClose = l.num.gapMayClose || b.numbered && b.maybeStored && mayBeAcceptedLater
		l.num.gap = l.num.gap || b.numbered
		l.num.lastUnknown = l.num.lastUnknown || b.numbered && b.maybeStored
		failure := l.refusalError(b, err)
		if b.emitted {
			failure = markFullTopic(l.topic.name, failure)
		}
		l.resolve(b, wire.Part{}, failure)
	}
}

// refusalError returns the error for a batch that the broker refused with err. The outcome is unknown if an earlier
// attempt may have stored the batch. The caller holds mu.
func (l *pipeline) refusalError(b *batch, err error) error {
	if !b.maybeStored {
		return err
	}
	return l.p.set.Errors.Delivery(Failure{Topic: l.topic.name, Partition: l.partition, Sent: true, Reason: err})
}

// retryRun keeps the batches of a run in failed, from where they are sent again. A batch whose sender already got an
// error (it is abandoned) is dropped, unless it is numbered and may be stored: later batches may be stored too, and the
// broker accepts their numbers only in sequence. The caller holds mu.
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
